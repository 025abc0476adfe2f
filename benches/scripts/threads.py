#!/usr/bin/env python3
"""Measures and draws how a node's requests a second grow with its workers, on this machine.

Each worker gets one connection. The kernel feeds it from a file without copying, and the replies are turned off. So the
load takes next to nothing of the CPUs. Separate nodes with one worker each share nothing: they show what the
machine allows.
"""

import argparse
import concurrent.futures
import contextlib
import os
import random
import statistics
import tempfile
import time
from binascii import crc_hqx
from pathlib import Path

import chart
from pykit import Cluster, cpu_seconds, node_binary, request

KEYS = 1 << 20
ROUND_REQUESTS = 1 << 17
VALUE = b"v" * 64
REQUESTS = {"GET": request("GET", "#" * 16), "SET": request("SET", "#" * 16, VALUE)}
# The limit, the number of nodes, and the title, command and number of keys of each load.
CASES = [
    (
        "1gb",
        1,
        [("GET", "GET", KEYS), ("SET", "SET", KEYS), ("GET of one key", "GET", 1), ("SET of one key", "SET", 1)],
    ),
    ("32mb", 1, [("SET at the limit", "SET", KEYS)]),
    ("1gb", 2, [("SET with a replica", "SET", KEYS)]),
]


def own_keys(node):
    """The numbers of the keys that the node owns."""
    slots = set(node.owned_slots())
    return [key for key in range(KEYS) if crc_hqx(b"key:%012d" % key, 0) % 16384 in slots]


class Requests:
    """A file with one request for each key."""

    def __init__(self, stack, command, keys):
        self.file = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115, the stack closes it
        self.count = len(keys)
        self.size = len(REQUESTS[command])
        self.file.writelines(map(REQUESTS[command].replace(b"#" * 16, b"key:%012d").__mod__, keys))
        self.file.flush()

    def send(self, client, count):
        """Sends so many, from a random place. Returns when the node has executed them."""
        at = random.randint(0, self.count - count) * self.size
        end = at + count * self.size

        client.socket.settimeout(None)
        client.socket.sendall(request("CLIENT", "REPLY", "OFF"))
        while at < end:
            at += os.sendfile(client.socket.fileno(), self.file.fileno(), at, end - at)
        client("CLIENT", "REPLY", "ON")


class Target:
    """Separate clusters. The first node of each is filled, and has one connection for each of its workers."""

    def __init__(self, stack, limit, count, workers, clusters):
        flags = ["--maxmemory", limit, "--threads", workers]
        self.clusters = [
            stack.enter_context(Cluster(*flags, binary=options.program)).add(count) for _ in range(clusters)
        ]

        self.clients = []
        self.loads = []
        for node, *_ in self.clusters:
            keys = own_keys(node) if count > 1 else list(range(KEYS))
            Requests(stack, "SET", keys).send(node.client(), len(keys))
            random.shuffle(keys)
            self.clients.append((keys, [node.client() for _ in range(workers)]))

    def prepare(self, stack, command, is_hot):
        self.loads = []
        for keys, clients in self.clients:
            requests = Requests(stack, command, [0] * ROUND_REQUESTS if is_hot else keys)
            self.loads += [(requests, client) for client in clients]

    def cpu_ns(self):
        return sum(cpu_seconds(node.process.pid) for node, *_ in self.clusters) * 1e9

    def round(self):
        """Returns the requests a second, and the first nodes' CPU time for each in ns."""
        with concurrent.futures.ThreadPoolExecutor(len(self.loads)) as pool:
            cpu_ns = self.cpu_ns()
            began = time.monotonic()
            sent = ROUND_REQUESTS * len(list(pool.map(lambda load: Requests.send(*load, ROUND_REQUESTS), self.loads)))
            figures = sent / (time.monotonic() - began), (self.cpu_ns() - cpu_ns) / sent

        assert not any(b"errorstat_" in client("INFO", "errorstats") for _, client in self.loads)
        return figures


def measure(workers, rounds):
    """Prints a table, and yields each load's title and rates."""
    print("| load | workers | requests a second | times the first | CPU time of each, ns |\n|---|--:|--:|--:|--:|")
    for limit, count, loads in CASES:
        with contextlib.ExitStack() as stack:
            targets = {each: Target(stack, limit, count, each, 1) for each in workers}
            targets["2 separate nodes"] = Target(stack, limit, count, 1, 2)

            for title, command, keys in loads:
                for target in targets.values():
                    target.prepare(stack, command, keys == 1)

                samples = [[target.round() for target in targets.values()] for _ in range(rounds)]
                medians = [list(map(statistics.median, zip(*each))) for each in zip(*samples)]
                for each, (rate, cpu_ns) in zip(targets, medians):
                    print(
                        f"| {title} | {each} | {round(rate, -3):,.0f} | {rate / medians[0][0]:.2f} | {cpu_ns:.0f} |",
                        flush=True,
                    )
                yield title, [rate for rate, _ in medians[:-1]]


def draw(workers, curves):
    series = {title: [(0, 0), *zip(workers, (rate / 1e6 for rate in rates))] for title, rates in curves.items()}
    return chart.curves("Million requests a second", "workers", series)


cores = len(os.sched_getaffinity(0))
parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("program", nargs="?", default=node_binary(), help="default: %(default)s")
parser.add_argument("--workers", type=int, nargs="+", default=[1 << power for power in range(cores.bit_length())])
parser.add_argument("--rounds", type=int, default=15)
parser.add_argument("--svg", type=Path, default="threads.svg", help="default: %(default)s")
options = parser.parse_args()

chart.save(options.svg, draw(options.workers, dict(measure(options.workers, options.rounds))))
