#!/usr/bin/env python3
"""Compares the predictions of `rondache advise` with real changes: python3 benches/scripts/advice.py RONDACHE TRACE ...

A trace has the formats of Caffeine's simulator that `rondache-bench hitratio` reads. A look-aside client replays it
from a cold start against one node with half, once and twice the memory, and against three and four nodes, all in
lockstep.
"""

import argparse
import collections
import contextlib
import gzip
import json
import lzma
import os
import random
import struct
import time

from pykit import Cluster

MIB = 1 << 20
# Name, nodes, maxmemory in MiB, and the cluster whose prediction it checks.
CLUSTERS = [
    ("now", 1, 64, None),
    ("half", 1, 32, 0),
    ("double", 1, 128, 0),
    ("now", 3, 48, None),
    ("one_more", 4, 48, 3),
]
# The values of all keys together. Larger values would make the replay slow.
TOTAL_BYTES = 200 * MIB
VALUE_BYTES_MAX = 16_000
DEPTH = 16
NOISE = os.urandom(32 * MIB)


def read(path, len_max):
    """Returns the keys, and their sizes if the trace has any."""
    data = (gzip if path.endswith(".gz") else lzma).open(path).read()
    if data[:8].replace(b" ", b"").isdigit():
        lines = [line.split() for line in data.splitlines()[:len_max]]
        return [int(line[1]) for line in lines], {int(line[1]): int(line[2]) for line in lines}

    form = ">q" if path.endswith(".gz") else ">i"
    return [key for (key,) in struct.iter_unpack(form, data[: len_max * struct.calcsize(form)])], None


def sizes_of(keys, is_mixed):
    distinct = sorted(set(keys))
    rng = random.Random(1)
    mean = min(TOTAL_BYTES // len(distinct), VALUE_BYTES_MAX)
    return {key: int(mean * (rng.lognormvariate(-0.5, 1) if is_mixed else 1)) for key in distinct}


@contextlib.contextmanager
def cluster(program, count, maxmemory_mib):
    with Cluster("--maxmemory", f"{maxmemory_mib}mb", "--threads", "1", binary=program) as started:
        yield started.add(count)[0].client(strict=True)


def value(key, size):
    at = key * 7919 * 1009 % (len(NOISE) // 2)
    return NOISE[at : at + size]


def replay(program, keys, sizes, ttl_ms, keys_per_s):
    """Returns the hit ratio of each cluster, and its prediction."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(cluster(program, *it[1:3])) for it in CLUSTERS]
        hits = collections.Counter()
        began = time.monotonic()

        for start in range(0, len(keys), DEPTH):
            time.sleep(max(0, began + start / keys_per_s - time.monotonic()))
            batch = keys[start : start + DEPTH]
            for client in clients:
                replies = client.all([[b"GET", b"item:%d" % key] for key in batch])
                hits[client] += len(batch) - replies.count(None)

                missing = dict.fromkeys(key for key, reply in zip(batch, replies) if reply is None)
                ttl = ["PX", ttl_ms] if ttl_ms else []
                client.all([b"SET", b"item:%d" % key, value(key, sizes[key]), *ttl] for key in missing)

        advice = [json.loads(client.all([[b"RONDACHE", b"ADVISE"]])[0]) for client in clients]

        def predicted(name, at):
            return next(it["hit_ratio"] for it in advice[at]["scenarios"] if it["name"] == name)

        return [
            (hits[client] / len(keys), None if it[3] is None else predicted(it[0], it[3]))
            for client, it in zip(clients, CLUSTERS)
        ]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("traces", nargs="+")
    parser.add_argument("--requests", type=int, default=150_000, help="the part of a longer trace that is replayed")
    parser.add_argument("--rate", type=int, default=5000, help="reads a second")
    args = parser.parse_args()

    print("| trace | values | 64 MB | half | twice | three nodes | a fourth |\n|---|---|---|---|---|---|---|")
    for path in args.traces:
        keys, own_sizes = read(path, args.requests)
        for is_mixed in False, True:
            sizes = own_sizes if is_mixed and own_sizes else sizes_of(keys, is_mixed)
            results = replay(args.program, keys, sizes, 400 * len(keys) // args.rate if is_mixed else 0, args.rate)

            cells = [
                f"{100 * real:.1f}" + ("" if guess is None else f" ({100 * (guess - real):+.1f})")
                for real, guess in results
            ]
            values = "mixed, with TTLs" if is_mixed else "equal"
            print(f"| {os.path.basename(path).split('.')[0]} | {values} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
