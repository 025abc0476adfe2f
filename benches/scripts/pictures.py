#!/usr/bin/env python3
"""Draws the pictures of docs/placement.md and docs/avalanches.md from real nodes.

    python3 benches/scripts/pictures.py RONDACHE placement|avalanche|forecast

The first grows a cluster to ten nodes. The second takes eleven minutes. The third takes three, and only prints figures.
"""
import binascii
import bisect
import collections
import concurrent.futures
import contextlib
import itertools
import json
import math
import pathlib
import random
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "cluster-tests/bystanders"))
from nodes import StrictClient

DOCS = pathlib.Path(__file__).resolve().parents[2] / "docs"
KEYS = [b"page:%d" % number for number in range(100_000)]
SLOTS = 16384
TTL_S, WATCH_S, STEP_S = 300, 660, 5
# Okabe and Ito's colours, which differ without colour vision, too.
COLOURS = ["#d55e00", "#0072b2", "#009e73", "#e6b800"]
# For curves: grey without jitter, and the blues of Rondache with it.
SHADES = ["#8c959f", "#0072b2", "#56b4e9"]
cleanup = contextlib.ExitStack()


def start(port, *flags):
    folder = cleanup.enter_context(tempfile.TemporaryDirectory())
    command = [sys.argv[1], f"--port={port}", f"--dir={folder}", "--threads=1", "--loglevel=nothing", *flags]
    cleanup.callback(cleanup.enter_context(subprocess.Popen(command)).kill)


def settle(ports):
    for _ in range(300):
        time.sleep(1)
        with contextlib.suppress(OSError):
            views = (json.load(urllib.request.urlopen(f"http://127.0.0.1:{port + 2000}/cluster", timeout=5)) for port in ports)
            if all(view["settled"] and view["live_members"] == len(ports) for view in views):
                return
    sys.exit("the cluster has not settled")


class Client(StrictClient):
    def missing(self, keys):
        """Reads the keys, and returns those without a value. `reply` would be too slow for that."""
        self.socket.sendall(b"MGET %b\r\nPING\r\n" % b" ".join(keys))
        replies = b""
        while not replies.endswith(b"+PONG\r\n"):
            replies += self.reader.read1() or sys.exit("the node has ended")
        return [key for key, value in zip(keys, replies[:-7].split(b"$")[1:], strict=True) if value == b"-1\r\n"]


def text(x, y, words, anchor="middle", weight="normal"):
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" font-weight="{weight}">{words}</text>'


def line(points, colour, width):
    path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    return f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="{width}" stroke-linejoin="round"/>'


def plot(title, x_label, x_ticks, y_ticks, series):
    left, width = 70, 760
    share = lambda value, ticks: (value - ticks[0]) / (ticks[-1] - ticks[0])
    x_of, y_of = lambda x: left + width * share(x, x_ticks), lambda y: 280 - 230 * share(y, y_ticks)
    shapes = [text(left + width / 2, 28, title, weight="bold"), text(left + width / 2, 322, x_label)]
    shapes += [text(x_of(x), 300, x) for x in x_ticks]
    for y in y_ticks:
        shapes += [line([(left, y_of(y)), (left + width, y_of(y))], "#ddd", 1), text(left - 8, y_of(y) + 5, f"{y:,}", "end")]
    return shapes + [line([(x_of(x), y_of(y)) for x, y in points], colour, 2) for points, colour in zip(series, SHADES)]


def save(name, shapes, legend=(), height=375, colours=COLOURS):
    for at, (label, colour) in enumerate(zip(legend, colours)):
        x = 70 + at * 760 / len(legend)
        shapes += [line([(x, 350), (x + 20, 350)], colour, 8), text(x + 28, 355, label, "start")]
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 860 {height}" font-family="sans-serif" font-size="14" fill="#222">'
    (DOCS / name).write_text("\n".join([head, f'<rect width="860" height="{height}" fill="#fff"/>', *shapes, "</svg>\n"]))


def draw_ring(x, title, slots):
    """`slots` has the owner and the replica of each slot. Slot 0 is at the top."""
    shapes = [text(x, 28, title, weight="bold"), text(x, 178, "outside: owner"), text(x, 198, "inside: replica")]
    for role, radius, width in (0, 122, 30), (1, 94, 14):
        for node, run in itertools.groupby(range(SLOTS), lambda slot: slots[slot][role]):
            run = list(run)
            angles = [math.tau * slot / SLOTS for slot in [*run[::100], run[-1] + 1]]
            shapes.append(line([(x + radius * math.sin(a), 183 - radius * math.cos(a)) for a in angles], COLOURS[node], width))
    return shapes


def join_plain_ring(points_per_node, nodes):
    """Yields the owners of evenly spaced keys, before and after the last node has joined."""
    points = [(random.random() * SLOTS, node) for node in range(nodes) for _ in range(points_per_node)]
    for ring in sorted(points[:-points_per_node]), sorted(points):
        yield [ring[bisect.bisect(ring, (key,)) % len(ring)][1] for key in range(SLOTS)]


def judge(before, after):
    """Returns the keys of the fullest node, and those with a new owner, in percent of all keys."""
    fullest, moved = max(collections.Counter(after).values()), sum(old != new for old, new in zip(before, after))
    return 100 * fullest / len(after), 100 * moved / len(after)


def placement():
    ports, tables = range(7801, 7811), []
    for nodes, port in enumerate(ports, 1):
        # On a busy machine a slow node must not count as dead, because a failover moves slots, too.
        start(port, f"--join=127.0.0.1:{ports[0]}", "--suspicion-timeout=30s")
        settle(ports[:nodes])
        ranges = Client(ports[0] + 1000)("CLUSTER", "SLOTS")
        # The ports of one node differ by thousands.
        numbers = lambda holders: [(int(holder[1]) - ports[0]) % 1000 for holder in holders]
        tables.append({slot: numbers(holders) for first, last, *holders in ranges for slot in range(int(first), int(last) + 1)})
    cleanup.close()
    rings = draw_ring(230, "Three nodes", tables[2]) + draw_ring(630, "Node D has joined", tables[3])
    save("ring.svg", rings, [f"node {name}" for name in "ABCD"])

    random.seed(1)
    joins = {
        "hash modulo nodes": [[[binascii.crc32(key) % count for key in KEYS] for count in (nodes - 1, nodes)]],
        "plain ring": [join_plain_ring(1, nodes) for _ in range(200)],
        "ring, 160 virtual nodes": [join_plain_ring(160, nodes) for _ in range(200)],
        "Rondache": [[[table[binascii.crc_hqx(key, 0) % SLOTS][0] for key in KEYS] for table in tables[-2:]]],
    }
    shapes = [text(430, 28, "A tenth node joins. The best possible figure is 10 % for both", weight="bold")]
    shapes += [text(200, 64, "Keys of the fullest node", "start"), text(430, 64, "Keys that change their owner", "start")]
    for y, (name, runs) in zip(itertools.count(94, 36), joins.items()):
        shapes.append(text(188, y + 5, name, "end"))
        for x, percent in zip((200, 430), map(statistics.mean, zip(*itertools.starmap(judge, runs)))):
            end, colour = x + 4 * percent, COLOURS[1] if name == "Rondache" else "#999"
            shapes += [line([(x, y), (end, y)], colour, 22), text(end + 8, y + 5, f"{percent:.1f} %", "start")]
    save("placement.svg", shapes, height=235)


def store(client, keys, ttl_s=TTL_S):
    for at in range(0, len(keys), 2000):
        part = keys[at : at + 2000]
        client("MSETEX", len(part), *(word for key in part for word in (key, b"v")), "EX", ttl_s)


def count_misses(port):
    """Fills a node, reads 10,000 random keys a second, and stores the missing ones. Returns the misses of each step."""
    client, began = Client(port), time.monotonic()
    store(client, KEYS)
    print(f"filled in {time.monotonic() - began:.1f} s", flush=True)
    misses, reads = [0] * (WATCH_S // STEP_S), 0
    while (now_s := time.monotonic() - began) < WATCH_S:
        # An inline command may have 64 KB.
        missed = [key for _ in range(2) for key in client.missing(random.choices(KEYS, k=5000))]
        misses[int(now_s / STEP_S)] += len(missed)
        reads += 10_000
        store(client, missed)
        # A busy machine skips reads. Catching up would draw peaks that no TTL has caused.
        time.sleep(max(0, began + int(now_s) + 1 - time.monotonic()))
    print(f"{reads // WATCH_S:,} reads a second", flush=True)
    return misses


def avalanche():
    percents, ports = {"no jitter": 0, "10 % jitter": 10, "50 % jitter": 50}, range(7821, 7824)
    for port, percent in zip(ports, percents.values()):
        start(port, f"--ttl-jitter={percent}", "--ttl-jitter-keys=all")
        settle([port])
    with concurrent.futures.ProcessPoolExecutor(len(ports)) as pool:
        runs = dict(zip(percents, pool.map(count_misses, ports)))
    for label, misses in runs.items():
        print(f"{label}: {max(misses) // STEP_S:,} queries a second in the worst {STEP_S} s, {sum(misses):,} in all")
    title = f"Queries a second at the database: {len(KEYS):,} keys with a TTL of {TTL_S} s, under ttl-jitter-keys all"
    series = [[((at + 0.5) * STEP_S, count / STEP_S) for at, count in enumerate(misses)] for misses in runs.values()]
    shapes = plot(title, "seconds since the keys were written", range(0, WATCH_S + 1, 60), range(0, 10_001, 2000), series)
    save("avalanche.svg", shapes, runs, colours=SHADES)


def watch_forecast(prefix, follows):
    """Fills keys with a TTL of 90 s, and reads 7,000 a second. Prints the forecast, and the worst second of each TTL."""
    client, keys = Client(7821), [b"%b%d" % (prefix.encode(), number) for number in range(len(KEYS))]
    store(client, keys, 90)
    for turn in range(2):
        misses, began = collections.Counter(), time.monotonic()
        for step in range(50 * 98):
            missed = client.missing(random.choices(keys, k=140))
            misses[time.strftime("%X", time.gmtime())] += len(missed)
            store(client, missed, 90)
            if (turn, step) == (0, 50 * 10):
                avalanches = json.loads(client("RONDACHE", "ADVISE"))["forecast"]["avalanches"]
                for advice in next(it for it in avalanches if it["prefix"] == prefix)["advice"][: 3 if follows else 1]:
                    print(advice["text"], advice["command"] and (advice["command"], client(*advice["command"]["call"])))
            time.sleep(max(0, began + step / 50 - time.monotonic()))
        print(prefix, "worst second and its loads:", *misses.most_common(1)[0], flush=True)


def forecast():
    for port in range(7821, 7824):
        start(port, "--join=127.0.0.1:7821")
    settle(range(7821, 7824))
    with concurrent.futures.ProcessPoolExecutor(2) as pool:
        list(pool.map(watch_forecast, ["ignored:", "followed:"], [False, True]))


if __name__ == "__main__":
    with cleanup:
        {"placement": placement, "avalanche": avalanche, "forecast": forecast}[sys.argv[2]]()
