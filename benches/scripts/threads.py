#!/usr/bin/env python3
"""Measures and draws how a node's requests a second grow with its workers, on this machine.

Each worker gets one connection with prepared pipelines of 512 requests, so the load itself needs little of the processors.
"""

import argparse
import concurrent.futures
import contextlib
import os
import random
import socket
import statistics
import sys
import time
from binascii import crc_hqx
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[2] / "cluster-tests/bystanders"))
import nodes

DEPTH, KEYS, ROUND_S, VALUE = 512, 1 << 20, 0.15, b"v" * 64
REQUESTS = {"GET": nodes.request("GET", "#" * 16), "SET": nodes.request("SET", "#" * 16, VALUE)}
REPLIES = {"GET": b"$64\r\n%b\r\n" % VALUE * DEPTH, "SET": b"+OK\r\n" * DEPTH}
# The limit, the number of nodes, and the title, command and number of keys of each load.
CASES = [
    ("1gb", 1, [("GET", "GET", KEYS), ("SET", "SET", KEYS), ("GET of one key", "GET", 1), ("SET of one key", "SET", 1)]),
    ("32mb", 1, [("SET at the limit", "SET", KEYS)]),
    ("1gb", 2, [("SET with a replica", "SET", KEYS)]),
]
COLOURS = ["#0072b2", "#d55e00", "#56b4e9", "#e69f00", "#009e73", "#cc79a7"]


def pipelines(command, keys):
    pattern = REQUESTS[command].replace(b"#" * 16, b"key:%012d") * DEPTH
    return [pattern % tuple(keys[at : at + DEPTH]) for at in range(0, len(keys) - DEPTH + 1, DEPTH)]


def own_keys(node):
    """The numbers of the keys that the node owns."""
    ranges = nodes.Client(node.port + 1000)("CLUSTER", "SLOTS")
    slots = {slot for first, last, owner, *_ in ranges if owner[1] == node.port + 1000 for slot in range(first, last + 1)}
    return [key for key in range(KEYS) if crc_hqx(b"key:%012d" % key, 0) % 16384 in slots]


def drive(link, batches, reply):
    """Keeps two pipelines on their way for one round. Returns the number of requests."""
    sent, end = 0, time.monotonic() + ROUND_S
    link.sendall(random.choice(batches))
    while True:
        if goes_on := time.monotonic() < end:
            link.sendall(random.choice(batches))
        assert (got := link.recv(len(reply), socket.MSG_WAITALL)) == reply, got[:200]
        sent += DEPTH
        if not goes_on:
            return sent


class Target:
    """A filled node with one connection for each worker."""

    def __init__(self, stack, limit, count, workers):
        self.node = stack.enter_context(nodes.Cluster("--maxmemory", limit, "--threads", str(workers))).add(count)[0]
        self.keys = own_keys(self.node) if count > 1 else list(range(KEYS))
        self.links = [stack.enter_context(self.node.client().socket) for _ in range(workers)]
        for link in self.links:
            link.settimeout(None)
        for batch in pipelines("SET", self.keys):
            link.sendall(batch)
            assert link.recv(len(REPLIES["SET"]), socket.MSG_WAITALL) == REPLIES["SET"]
        random.shuffle(self.keys)

    def cpu_ns(self):
        return sum(int(task.read_text().split()[0]) for task in Path(f"/proc/{self.node.process.pid}").glob("task/*/schedstat"))

    def round(self, batches, reply):
        """Returns the requests a second, and the node's processor time for each in ns."""
        with concurrent.futures.ThreadPoolExecutor(len(self.links)) as pool:
            cpu_ns, began = self.cpu_ns(), time.monotonic()
            sent = sum(pool.map(lambda link: drive(link, batches, reply), self.links))
            return sent / (time.monotonic() - began), (self.cpu_ns() - cpu_ns) / sent


def measure(workers, rounds):
    """Prints a table, and yields each load's title and rates."""
    print("| load | workers | requests a second | times the first | processor time of each, ns |\n|---|--:|--:|--:|--:|")
    for limit, count, loads in CASES:
        with contextlib.ExitStack() as stack:
            targets = [Target(stack, limit, count, each) for each in workers]
            for title, command, keys in loads:
                batches = {target: pipelines(command, target.keys if keys > 1 else [0] * DEPTH) for target in targets}
                samples = [[target.round(batches[target], REPLIES[command]) for target in targets] for _ in range(rounds)]
                medians = [list(map(statistics.median, zip(*each))) for each in zip(*samples)]
                for each, (rate, cpu_ns) in zip(workers, medians):
                    print(f"| {title} | {each} | {round(rate, -3):,.0f} | {rate / medians[0][0]:.2f} | {cpu_ns:.0f} |", flush=True)
                yield title, [rate for rate, _ in medians]


def draw(workers, curves):
    top = int(max(map(max, curves.values())) / 1e6) + 1
    x, y = lambda count: round(50 + 420 * count / max(workers)), lambda rate: round(320 - 270 * rate / 1e6 / top)
    shapes = ['<text x="16" y="26" font-weight="bold">Million requests a second, by the number of workers</text>']
    for millions in range(0, top + 1, top // 8 + 1):
        shapes.append(f'<path d="M50 {y(millions * 1e6)}h420" stroke="#ddd"/><text x="24" y="{y(millions * 1e6) + 4}">{millions}</text>')
    shapes += [f'<text x="{x(count)}" y="340" text-anchor="middle">{count}</text>' for count in workers]
    for at, ((title, rates), colour) in enumerate(zip(curves.items(), COLOURS)):
        points = " ".join(f"{x(count)},{y(rate)}" for count, rate in [(0, 0), *zip(workers, rates)])
        shapes.append(f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"/>')
        shapes.append(f'<text x="490" y="{60 + 22 * at}" fill="{colour}">{title}</text>')
    start = '<svg xmlns="http://www.w3.org/2000/svg" width="640" height="356" font-family="sans-serif" font-size="13">'
    return "\n".join([start, '<rect width="640" height="356" fill="#fff"/>', *shapes, "</svg>\n"])


cores = len(os.sched_getaffinity(0))
parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("program", nargs="?", default=nodes.PROGRAM, help="default: %(default)s")
parser.add_argument("--workers", type=int, nargs="+", default=[1 << power for power in range(cores.bit_length())])
parser.add_argument("--rounds", type=int, default=15)
parser.add_argument("--svg", type=Path, default="threads.svg", help="default: %(default)s")
options = parser.parse_args()
nodes.PROGRAM = options.program
options.svg.write_text(draw(options.workers, dict(measure(options.workers, options.rounds))))
