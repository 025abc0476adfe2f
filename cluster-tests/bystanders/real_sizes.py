#!/usr/bin/env python3
"""Fills one node of 8 GB and three of 3 GB twice over, with small keys and with JSON. Then come a snapshot, a join,
a death and a restart. A bystander reads and writes during each step but the restart.

It prints a table of the times, the longest waits and the peaks of resident memory. It needs 14 GB of memory, and
25 GB for temporary files.
"""

import argparse
import contextlib
import random
import time
from binascii import crc_hqx
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bystander import Bystander, record
from pykit import Cluster, request

# A value, and about the bytes that its key needs without compression.
VALUES = {"small keys": (lambda rng: rng.randbytes(100), 140), "JSON": (record, 900)}

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--scale", type=float, default=1, help="multiplies the sizes")
parser.add_argument("--only", default="", help="a part of the first column, such as '3 ×' or 'JSON'")
options = parser.parse_args()


def measure(title, count, limit, value, key_bytes):
    with Cluster("--maxmemory", str(limit), "--threads", "1", "--restore-max-age", "1h", patience_s=900) as cluster:
        first = cluster.add(count)[0]

        # In a cluster each key has a replica.
        thousands = range(2 * limit * count // min(count, 2) // key_bytes // 1000)
        steps = {"fill twice": lambda: fill(cluster.nodes, thousands, value)}
        steps["snapshot"] = lambda: [save(first), *((node.folder / "dump.rdb").unlink() for node in cluster.nodes)]
        if count > 1:
            steps |= {"join": cluster.add, "death and repair": lambda: cluster.kill(cluster.nodes[1])}

        for name, step in (steps | {"restart": cluster.restart}).items():
            for node in cluster.nodes:
                # Resets the peak.
                Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")

            began = time.monotonic()
            with contextlib.nullcontext() if name == "restart" else Bystander(first) as bystander:
                step()

            wait = ", ".join([f"{bystander.longest_ms:.0f} ms", *bystander.errors]) if bystander else ""
            took = time.monotonic() - began
            peak = max(node.peak_bytes() for node in cluster.nodes) / limit
            keys = first.client()("DBSIZE") / 1e6
            print(f"| {title} | {name} | {took:.0f} s | {wait} | {peak:.3f} | {keys:.2f} |", flush=True)
            title = ""


def fill(nodes, thousands, value):
    if len(nodes) == 1:
        return nodes[0].client().fill("key", thousands, value)

    # Each key goes to its owner, as from a cluster client.
    tags = {crc_hqx(b"%d" % tag, 0) % 16384: tag for tag in range(200_000)}

    def fill_owner(node):
        client = node.client()
        rng = random.Random(node.port)
        slots = node.owned_slots()
        requests = [request("SET", f"key:{{{tags[slot]}}}######", value(rng)) for slot in rng.sample(slots, len(slots))]
        batches = [b"".join(requests[at : at + 250]).split(b"######") for at in range(0, len(requests), 250)]

        for turn, pieces in enumerate(rng.choices(batches, k=len(batches) * len(thousands) * 1000 // len(tags))):
            client.socket.sendall((b"%06d" % turn).join(pieces))
            expected = b"+OK\r\n" * (len(pieces) - 1)
            replies = client.reader.read(len(expected))
            assert replies == expected, replies[:200]

    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(fill_owner, nodes))


def save(node):
    assert (reply := node.client()("SAVE")) == "OK", reply


print(
    "| | step | time | longest wait | peak, of `maxmemory` | million keys after it |\n|---|---|---|---|---|---|",
    flush=True,
)
for count, gigabytes in (1, 8 * options.scale), (3, 3 * options.scale):
    for kind, (value, key_bytes) in VALUES.items():
        if options.only in (title := f"{count} × {gigabytes:g} GB, {kind}"):
            measure(title, count, int(gigabytes * 2**30), value, key_bytes)
