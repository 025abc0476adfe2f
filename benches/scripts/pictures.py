#!/usr/bin/env python3
"""Draws the pictures of docs/placement.md, docs/avalanches.md and docs/shield.md from real nodes.

    python3 benches/scripts/pictures.py RONDACHE placement|avalanche|forecast
    pg_virtualenv python3 benches/scripts/pictures.py RONDACHE shield SCENARIO [OPTION ...]

The first grows a cluster to ten nodes. The second takes eleven minutes. The third takes three, and only prints figures.
`shield` passes its arguments to `rondache-bench shield`, which must lie beside RONDACHE.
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
import time

import chart
from chart import COLOURS, line, text
from pykit import ROOT, Client, Cluster

DOCS = ROOT / "docs"
KEYS = [b"page:%d" % number for number in range(100_000)]
SLOTS = 16384
TTL_S = 300
WATCH_S = 660
STEP_S = 5
# For curves: grey without jitter, and colours with it.
SHADES = [chart.GREY, COLOURS[0], COLOURS[1]]
cleanup = contextlib.ExitStack()


def new_cluster(*flags):
    return cleanup.enter_context(Cluster("--threads=1", *flags, binary=RONDACHE, patience_s=300))


def missing(client, keys):
    """Reads the keys, and returns those without a value. `Client.reply` would be too slow for that."""
    client.socket.sendall(b"MGET %b\r\nPING\r\n" % b" ".join(keys))

    replies = b""
    while not replies.endswith(b"+PONG\r\n"):
        replies += client.reader.read1() or sys.exit("the node has ended")
    return [key for key, value in zip(keys, replies[:-7].split(b"$")[1:], strict=True) if value == b"-1\r\n"]


def draw_ring(x, title, slots):
    """`slots` has the owner and the replica of each slot. Slot 0 is at the top."""
    shapes = [text(x, 28, title, weight="bold"), text(x, 178, "outside: owner"), text(x, 198, "inside: replica")]
    for role, radius, width in (0, 122, 30), (1, 94, 14):
        for node, run in itertools.groupby(range(SLOTS), lambda slot: slots[slot][role]):
            run = list(run)
            angles = [math.tau * slot / SLOTS for slot in [*run[::100], run[-1] + 1]]
            shapes.append(
                line([(x + radius * math.sin(a), 183 - radius * math.cos(a)) for a in angles], COLOURS[node], width)
            )
    return shapes


def join_plain_ring(points_per_node, count):
    """Yields the owners of evenly spaced keys, before and after the last node has joined."""
    points = [(random.random() * SLOTS, node) for node in range(count) for _ in range(points_per_node)]
    for ring in sorted(points[:-points_per_node]), sorted(points):
        yield [ring[bisect.bisect(ring, (key,)) % len(ring)][1] for key in range(SLOTS)]


def judge(before, after):
    """Returns the keys of the fullest node, and those with a new owner, in percent of all keys."""
    fullest = max(collections.Counter(after).values())
    moved = sum(old != new for old, new in zip(before, after))
    return 100 * fullest / len(after), 100 * moved / len(after)


def placement():
    # On a busy machine a slow node must not count as dead, because a failover moves slots, too.
    cluster = new_cluster("--suspicion-timeout=30s")
    size = 10
    tables = []
    for _ in range(size):
        ports = [node.port for node in cluster.add()]
        ranges = Client(cluster.nodes[0].redirect_port, strict=True)("CLUSTER", "SLOTS")

        # The ports of one node differ by thousands.
        def numbers(holders):
            return [[port % 1000 for port in ports].index(holder[1] % 1000) for holder in holders]

        tables.append(
            {slot: numbers(holders) for first, last, *holders in ranges for slot in range(int(first), int(last) + 1)}
        )
    cleanup.close()

    rings = draw_ring(230, "Three nodes", tables[2]) + draw_ring(630, "Node D has joined", tables[3])
    chart.save(DOCS / "ring.svg", rings + chart.legend(f"node {name}" for name in "ABCD"))

    random.seed(1)
    joins = {
        "hash modulo nodes": [[[binascii.crc32(key) % count for key in KEYS] for count in (size - 1, size)]],
        "plain ring": [join_plain_ring(1, size) for _ in range(200)],
        "ring, 160 virtual nodes": [join_plain_ring(160, size) for _ in range(200)],
        "Rondache": [[[table[binascii.crc_hqx(key, 0) % SLOTS][0] for key in KEYS] for table in tables[-2:]]],
    }
    judged = {name: list(itertools.starmap(judge, runs)) for name, runs in joins.items()}

    shapes = [chart.heading("A tenth node joins. The best possible figure is 10 % for both")]
    for column, (x, title) in enumerate([(190, "Keys of the fullest node"), (590, "Keys that change their owner")]):
        percents = {name: statistics.mean(run[column] for run in runs) for name, runs in judged.items()}
        shapes += [text(x, 64, title, "start"), *chart.bars(x, 94, 210, percents, "{:.1f} %", largest=100)]
    chart.save(DOCS / "placement.svg", shapes, height=200)


def store(client, keys, ttl_s=TTL_S):
    for at in range(0, len(keys), 2000):
        part = keys[at : at + 2000]
        client("MSETEX", len(part), *(word for key in part for word in (key, b"9.90")), "EX", ttl_s)


def count_misses(port):
    """Fills a node, reads 10,000 random keys a second, and stores the missing ones. Returns the misses of each step."""
    client = Client(port, strict=True)
    began = time.monotonic()
    store(client, KEYS)
    print(f"filled in {time.monotonic() - began:.1f} s", flush=True)

    misses = [0] * (WATCH_S // STEP_S)
    reads = 0
    while (now_s := time.monotonic() - began) < WATCH_S:
        # An inline command may have 64 KB.
        missed = [key for _ in range(2) for key in missing(client, random.choices(KEYS, k=5000))]
        misses[int(now_s / STEP_S)] += len(missed)
        reads += 10_000
        store(client, missed)

        # A busy machine skips reads. Catching up would draw peaks that no TTL has caused.
        time.sleep(max(0, began + int(now_s) + 1 - time.monotonic()))

    print(f"{reads // WATCH_S:,} reads a second", flush=True)
    return misses


def avalanche():
    percents = {"no jitter": 0, "10 % jitter": 10, "50 % jitter": 50}
    ports = [
        new_cluster(f"--ttl-jitter={percent}", "--ttl-jitter-keys=all").add()[0].port for percent in percents.values()
    ]
    with concurrent.futures.ProcessPoolExecutor(len(ports)) as pool:
        runs = dict(zip(percents, pool.map(count_misses, ports)))

    for label, misses in runs.items():
        print(f"{label}: {max(misses) // STEP_S:,} queries a second in the worst {STEP_S} s, {sum(misses):,} in all")

    title = f"Queries a second at the database: {len(KEYS):,} keys with a TTL of {TTL_S} s, under ttl-jitter-keys all"
    series = [[((at + 0.5) * STEP_S, count / STEP_S) for at, count in enumerate(misses)] for misses in runs.values()]
    chart.save(
        DOCS / "avalanche.svg",
        chart.curves(title, "seconds since the keys were written", dict(zip(runs, series)), SHADES),
    )


def watch_forecast(port, prefix, follows):
    """Fills keys with a TTL of 90 s, and reads 7,000 a second.

    Prints the forecast, and the worst second of each TTL.
    """
    client = Client(port, strict=True)
    keys = [b"%b%d" % (prefix.encode(), number) for number in range(len(KEYS))]
    store(client, keys, 90)

    for turn in range(2):
        misses = collections.Counter()
        began = time.monotonic()
        for step in range(50 * 98):
            missed = missing(client, random.choices(keys, k=140))
            misses[time.strftime("%X", time.gmtime())] += len(missed)
            store(client, missed, 90)

            if (turn, step) == (0, 50 * 10):
                avalanches = json.loads(client("RONDACHE", "ADVISE"))["forecast"]["avalanches"]
                for advice in next(it for it in avalanches if it["prefix"] == prefix)["advice"][: 3 if follows else 1]:
                    print(advice["text"], advice["command"] and (advice["command"], client(*advice["command"]["call"])))
            time.sleep(max(0, began + step / 50 - time.monotonic()))
        print(prefix, "worst second and its loads:", *misses.most_common(1)[0], flush=True)


def forecast():
    port = new_cluster().add(3)[0].port
    with concurrent.futures.ProcessPoolExecutor(2) as pool:
        list(pool.map(watch_forecast, [port, port], ["ignored:", "followed:"], [False, True]))


def shield(scenario, *options):
    bench = pathlib.Path(RONDACHE).with_name("rondache-bench")
    report = subprocess.check_output(
        [bench, "shield", scenario, "--rondache", RONDACHE, "--curves", "--format=json", *options]
    )

    # The title of the curves is that of the figures, followed by the conditions.
    (title, figures), (long_title, points) = sorted(json.loads(report).items())
    print(*figures, sep="\n")

    series = collections.defaultdict(list)
    for point in points:
        series[point["server"]].append((point["second"], point["value"]))

    shapes = chart.curves(f"{title}: {points[0]['figure']}", "seconds", series, [COLOURS[0], chart.GREY, *COLOURS[1:]])
    chart.save(DOCS / f"shield/{scenario}.svg", [*shapes, chart.subheading(long_title.removeprefix(f"{title}: "))])


if __name__ == "__main__":
    RONDACHE = sys.argv[1]
    with cleanup:
        {"placement": placement, "avalanche": avalanche, "forecast": forecast, "shield": shield}[sys.argv[2]](
            *sys.argv[3:]
        )
