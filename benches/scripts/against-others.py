#!/usr/bin/env python3
"""Draws the first chart of docs/benchmarks.md from one run of the benchmark:

    target/dist/rondache-bench compare --server valkey=/path/to/valkey-server --rounds 3 \\
        --cells get:1,get:16,set:16,memory --output csv | benches/scripts/against-others.py > docs/against-others.svg
"""

import csv
import sys

# Each cell's title, the column with its figure, and the unit.
PANELS = {
    "get:1": ("Processor time of a GET", "CPU ns/request", "ns"),
    "get:16": ("… of a GET in a pipeline of 16", "CPU ns/request", "ns"),
    "set:16": ("… of a SET in a pipeline of 16", "CPU ns/request", "ns"),
    "memory": ("Memory for a key of 16 B with a value of 64 B", "RSS", "B"),
}
WIDTH, BAR_X, BAR_WIDTH, LINE = 640, 100, 440, 20


def draw(rows):
    y = 0
    for cell, (title, column, unit) in PANELS.items():
        figures = {row["server"]: float(row[column]) for row in rows if row["cell"] == cell}
        y += LINE * 3 // 2
        yield y, f'<text x="16" y="{y}" font-weight="bold">{title}</text>'
        for server, figure in figures.items():
            y += LINE
            width = round(BAR_WIDTH * figure / max(figures.values()))
            colour = "#1f6feb" if server == "rondache" else "#afb8c1"
            yield y, f'<text x="16" y="{y}">{server.capitalize()}</text>'
            yield y, f'<rect x="{BAR_X}" y="{y - 12}" width="{width}" height="15" fill="{colour}"/>'
            yield y, f'<text x="{BAR_X + width + 8}" y="{y}">{figure:,.0f} {unit}</text>'


tables = sys.stdin.read().strip().split("\n\n")
heights, shapes = zip(*draw([row for table in tables for row in csv.DictReader(table.splitlines())]))
size = f'width="{WIDTH}" height="{heights[-1] + LINE}"'
print(f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">')
print(f'<rect {size} fill="#fff"/>', *shapes, "</svg>", sep="\n")
