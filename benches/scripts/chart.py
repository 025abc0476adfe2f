"""Draws the documents' charts as SVG. Each function returns shapes, and `save` writes them to a file."""

import html
import math

WIDTH = 860
# The fonts and colours are those of the console, so that charts match its screenshots. The first colour is Rondache's.
COLOURS = ["#3b74d9", "#c47a0a", "#12917f", "#9db9ec", "#cf5590", "#1b2230"]
GREY = "#8d96a5"
PAGE = "#f4f5f8"
BORDER = "#e3e6ec"
INK = "#1b2230"
MUTED = "#5f6a7d"
FONT = "Inter, system-ui, sans-serif"
MONOSPACE = "ui-monospace, 'DejaVu Sans Mono', monospace"
MARGIN = 14
LINE_STEP = 17
BAR_STEP = 26


def text(x, y, words, anchor="middle", weight="normal"):
    return (
        f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" font-weight="{weight}">{html.escape(str(words))}</text>'
    )


def line(points, colour, width):
    path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    return f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="{width}" stroke-linejoin="round"/>'


def heading(words):
    return text(16, 28, words, "start", "bold")


def subheading(words):
    shape = text(16, 45, words, "start")
    return f'<g font-size="12" fill="{MUTED}">{shape}</g>'


def legend(labels, colours=COLOURS):
    """Up to two rows at the bottom of a chart of the default height."""
    shapes = []
    for at, (label, colour) in enumerate(zip(labels, colours)):
        x = 70 + 190 * (at % 4)
        y = 346 + 20 * (at // 4)
        shapes += [line([(x, y), (x + 20, y)], colour, 8), text(x + 28, y + 5, label, "start")]
    return shapes


def ticks(largest):
    """Round whole numbers, from 0 to at least `largest`."""
    largest = max(largest, 1)
    step = next(digit * 10**power for power in range(20) for digit in (1, 2, 5) if 8 * digit * 10**power >= largest)
    return range(0, math.ceil(largest) + step, step)


def curves(title, x_label, series, colours=COLOURS):
    """A line chart. `series` has the points of each label."""
    x_ticks = ticks(max(x for points in series.values() for x, _ in points))
    y_ticks = ticks(max(y for points in series.values() for _, y in points))

    def place(x, y):
        return 70 + 760 * x / x_ticks[-1], 280 - 220 * y / y_ticks[-1]

    shapes = [heading(title), text(WIDTH / 2, 322, x_label), *legend(series, colours)]
    shapes += [text(place(x, 0)[0], 300, x) for x in x_ticks]
    for y in y_ticks:
        shapes += [line([place(0, y), place(x_ticks[-1], y)], BORDER, 1), text(62, place(0, y)[1] + 5, f"{y:,}", "end")]

    return shapes + [
        line([place(*point) for point in points], colour, 2) for points, colour in zip(series.values(), colours)
    ]


def bars(x, y, width, figures, form, largest=None):
    """A bar for each name in `figures`, downwards from `y`.

    The `largest` figure has `width`. `form` formats a figure.
    """
    shapes = []
    for name, figure in figures.items():
        end = x + width * figure / (largest or max(figures.values()) or 1)
        bar = line([(x, y), (end, y)], COLOURS[0] if name == "Rondache" else GREY, 18)
        shapes += [text(x - 8, y + 5, name, "end"), bar, text(end + 8, y + 5, form.format(figure), "start")]
        y += BAR_STEP
    return shapes


def terminal(y, lines):
    """The lines of a terminal session, downwards from `y`. Those that start with a prompt stand out."""
    shapes = [f'<g font-family="{MONOSPACE}" font-size="13">']
    for words in lines:
        # SVG collapses ordinary spaces.
        shape = text(16, y, words.replace(" ", "\N{NO-BREAK SPACE}"), "start")
        shapes.append(f'<g fill="{COLOURS[0]}">{shape}</g>' if words.startswith("$ ") else shape)
        y += LINE_STEP
    return [*shapes, "</g>"]


def save(path, shapes, height=380):
    """Puts the shapes on a card like those of the console. It is opaque, so a dark page can show it, too."""
    view = f"{-MARGIN} {-MARGIN} {WIDTH + 2 * MARGIN} {height + 2 * MARGIN}"
    frame = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="{view}" font-family="{FONT}" font-size="14" fill="{INK}">',
        f'<rect x="{-MARGIN}" y="{-MARGIN}" width="100%" height="100%" fill="{PAGE}"/>',
        f'<rect width="{WIDTH}" height="{height}" rx="6" fill="#fff" stroke="{BORDER}"/>',
    ]
    path.write_text("\n".join([*frame, *shapes, "</svg>\n"]), encoding="utf-8")
