#!/usr/bin/env python3
"""What fits into memory, side by side: python3 benches/scripts/memory.py RONDACHE VALKEY_SERVER [PART ...]

The parts are kept, collections, hashes, cluster, shift, time and latency; all by default. Each prints a Markdown table.
`kept` also draws docs/memory.svg. See values.py for what the values need. Only one server runs at a time.
"""

import contextlib
import itertools
import json
import multiprocessing
import os
import random
import statistics
import sys
import time

import chart
import values
from pykit import ROOT, Client, Cluster, Node, Valkey, cpu_seconds, request, status_field

MIB = 1 << 20
ROUNDS = 3
RONDACHE, VALKEY = sys.argv[1:3]


def name(number, prefix=b"item"):
    return b"%b:%010d" % (prefix, number)


class Connection(Client):
    def __init__(self, node):
        super().__init__(node.port, strict=True)
        self.node = node

    def pipe(self, requests, depth=50):
        replies = []
        requests = iter(requests)
        while batch := list(itertools.islice(requests, depth)):
            self.socket.sendall(b"".join(batch))
            replies += [self.reply() for _ in batch]
        return replies

    def status_mib(self, field):
        return status_field(self.node.process.pid, field) / 1024

    def seconds(self):
        return cpu_seconds(self.node.process.pid)

    def fill_with(self, sample, total_bytes, bytes_per_s=None):
        """Writes new keys. Returns their number."""
        depth = max(1, 40_000 * len(sample) // sum(map(len, sample)))
        began = time.monotonic()
        written = 0
        count = 0

        while written < total_bytes:
            batch = [request(b"SET", name(key), sample[key % len(sample)]) for key in range(count, count + depth)]
            self.pipe(batch, depth)
            written += sum(map(len, batch))
            count += depth
            if bytes_per_s:
                time.sleep(max(0, began + written / bytes_per_s - time.monotonic()))

        return count


@contextlib.contextmanager
def running(program, maxmemory_mib, *flags):
    flags = ["--maxmemory", f"{maxmemory_mib}mb", *flags]
    if program == VALKEY:
        node = Valkey("--maxmemory-policy", "allkeys-lru", *flags, binary=program)
    else:
        node = Node("--save", "", *flags, binary=program)

    with node:
        yield Connection(node.wait_until_ready())


def shuffled(kind):
    sample = kind()
    random.Random(1).shuffle(sample)
    return sample


def noise():
    return [os.urandom(800) for _ in range(20_000)]


def row(*cells):
    print("| " + " | ".join(map(str, cells)) + " |", flush=True)


def head(*cells):
    print()
    row(*cells)
    print("|---" * len(cells) + "|")


def kept():
    head("values", "bytes", "keys in Valkey", "in Rondache", "ratio", "written at full speed", "its peak, MiB")
    bars = []

    for title, kind in [*values.KINDS.items(), ("random bytes", noise)]:
        sample = shuffled(kind)
        size = sum(map(len, sample)) // len(sample)
        total, rate = (1500 * MIB, 100 * MIB) if size > 4096 else (700 * MIB, 35 * MIB)

        counts = []
        for program, bytes_per_s in (VALKEY, None), (RONDACHE, rate), (RONDACHE, None):
            with running(program, 100) as server:
                server.fill_with(sample, total, bytes_per_s)
                counts.append(server("DBSIZE"))
                peak = server.status_mib("VmHWM")

        bars.append((f"{title}, {size:,} bytes", counts[1] / counts[0]))
        row(
            title,
            f"{size:,}",
            f"{counts[0]:,}",
            f"{counts[1]:,}",
            f"{bars[-1][1]:.2f}",
            f"{counts[2] / counts[0]:.2f}",
            f"{peak:.0f}",
        )

    draw(bars)


def draw(bars):
    shapes = [chart.heading("Keys that fit into 100 MB")]
    largest = max(ratio for _, ratio in bars)
    for y, (title, ratio) in zip(itertools.count(64, 64), bars):
        shapes.append(chart.text(16, y + 18, title, "start"))
        shapes += chart.bars(370, y, 420, {"Rondache": ratio, "Valkey": 1}, "{:.1f} ×", largest)

    chart.save(ROOT / "docs/memory.svg", shapes, height=y + 56)


def collections():
    head("collection", "bytes for a key in Valkey", "in Rondache", "ratio")
    count = 100_000
    session = "HSET user 48213 created 1767225600 data "
    for title, line in {
        "hash of 5 short fields": "HSET name ada city london plan free visits 17 theme dark",
        "hash of 5 numbers": "HSET id 48213 created 1767225600 seen 1767229200 visits 17 cents 129900",
        "session hash with a value of 1,000 bytes": session + "v" * 1000,
        "session hash with a value of 1,024 bytes": session + "v" * 1024,
        "set of 5 words": "SADD one two three four five",
        "set of 5 numbers": "SADD 48213 48214 48215 48216 48217",
        "sorted set of 10": "ZADD " + " ".join(f"{score} member{score}" for score in range(10)),
        "list of 5 words": "RPUSH one two three four five",
    }.items():
        (command, *words) = line.encode().split()
        sizes = []
        for program in VALKEY, RONDACHE:
            with running(program, 0) as server:
                before = server.info("used_memory")
                server.pipe(request(command, b"key:%08d" % key, *words) for key in range(count))
                sizes.append((server.info("used_memory") - before) / count)

        row(title, f"{sizes[0]:,.0f}", f"{sizes[1]:,.0f}", f"{sizes[1] / sizes[0]:.2f}")


def hashes():
    """Records are written as hashes until a fifth of them is evicted. The writer lets compression keep up."""
    head("hashes", "keys in Valkey", "in Rondache", "ratio")
    packages = shuffled(values.packages)

    def fields(record):
        return [str(word).encode() for pair in json.loads(record).items() for word in pair]

    for title, sample in {
        "sessions with a package record as one value": [
            [b"user", b"%d" % at, b"data", record] for at, record in enumerate(packages)
        ],
        "package records, field by field": list(map(fields, packages)),
        "movies, field by field": list(map(fields, shuffled(values.movies))),
    }.items():
        counts = []
        for program in VALKEY, RONDACHE:
            with running(program, 100) as server:
                written = 0
                compressed = None
                while server.info("evicted_keys") <= written / 5:
                    server.pipe(
                        request(b"HSET", name(key), *sample[key % len(sample)])
                        for key in range(written, written + 5000)
                    )
                    written += 5000
                    while program == RONDACHE and compressed != (compressed := server.info("compressed_values")):
                        time.sleep(0.1)
                counts.append(server("DBSIZE"))

        row(title, f"{counts[0]:,}", f"{counts[1]:,}", f"{counts[1] / counts[0]:.2f}")


def cluster():
    head("values", "keys in three Valkeys, no replica", "in three nodes, one replica", "ratio")
    for title in "Debian's packages", "movies":
        sample = shuffled(values.KINDS[title])
        with running(VALKEY, 100) as server:
            server.fill_with(sample, 200 * MIB)
            theirs = 3 * server("DBSIZE")

        with Cluster("--maxmemory", "100mb", binary=RONDACHE) as three:
            server = Connection(three.add(3)[0])
            server.fill_with(sample, 750 * MIB, 12 * MIB)
            ours = server("DBSIZE")

        row(title, f"{theirs:,}", f"{ours:,}", f"{ours / theirs:.2f}")


def shift():
    """Small random values, of which some stay in use, give way to large ones."""
    head("server", "peak resident, MiB", "last resident, MiB", "values, MiB", "hits of the keys in use, %")
    small = os.urandom(400 * 20_000)
    large = os.urandom(6144 * 5000)

    def put(key):
        return request(b"SET", name(key, b"small"), small[key % 20_000 * 400 : key % 20_000 * 400 + 400])

    used = range(0, 380_000, 20)

    for title, program, flags in (
        ("Valkey", VALKEY, ["--activedefrag", "yes", "--active-defrag-ignore-bytes", "4mb"]),
        ("Rondache", RONDACHE, []),
    ):
        with running(program, 200, *flags) as server:
            server.pipe(map(put, range(380_000)), 500)

            misses = []
            for first in range(0, 24 * 5000, 5000):
                found = server.pipe((request(b"GET", name(key, b"small")) for key in used), 500)
                misses.append(len(server.pipe((put(key) for key, value in zip(used, found) if value is None), 500)))

                keys = [name(key, b"large") for key in range(first, first + 5000)]
                server.pipe(request(b"SET", key, large[at * 6144 : at * 6144 + 6144]) for at, key in enumerate(keys))
                server.pipe(request(b"GET", key) for key in keys * 2)

            keys = [name(key, b"small") for key in range(380_000)] + [name(key, b"large") for key in range(24 * 5000)]
            held = sum(map(int, server.pipe((request(b"STRLEN", key) for key in keys), 500)))

            hits = 100 - 100 * sum(misses) / len(misses) / len(used)
            row(
                title,
                f"{server.status_mib('VmHWM'):.0f}",
                f"{server.status_mib('VmRSS'):.0f}",
                f"{held / MIB:.0f}",
                f"{hits:.1f}",
            )


def read(server, keys, count):
    """Reads one key at a time. Returns the times of the reads."""
    times = []
    requests = [request(b"GET", name(key)) for key in random.choices(keys, k=count)]
    for each in requests:
        sent = time.perf_counter()
        server.socket.sendall(each)
        server.reply()
        times.append(time.perf_counter() - sent)
    return times


def present(server, count):
    found = server.pipe((request(b"EXISTS", name(key)) for key in range(count)), 500)
    return [key for key, exists in enumerate(found) if exists]


def spent_us(server, count, work):
    before = server.seconds()
    work()
    return (server.seconds() - before) / count * 1e6


def processor_time():
    head("CPU time, µs", "GET, 1,000 keys in use", "GET, all keys", "SET of random bytes in a pipeline")
    sample = shuffled(values.packages)
    random_bytes = noise()
    results = {}
    servers = {"Valkey": (VALKEY,), "Rondache": (RONDACHE,), "with `compression no`": (RONDACHE, "--compression", "no")}

    for _, (title, (program, *flags)) in itertools.product(range(ROUNDS), servers.items()):
        with running(program, 100, *flags) as server:
            keys = present(server, server.fill_with(sample, 400 * MIB, 60 * MIB))
            hot = random.sample(keys, 1000)
            read(server, hot, 100_000)
            times = [spent_us(server, 100_000, lambda: read(server, some, 100_000)) for some in (hot, keys)]

        with running(program, 100, *flags) as server:
            server.fill_with(random_bytes, 200 * MIB)
            times.append(spent_us(server, 1000 * MIB / 840, lambda: server.fill_with(random_bytes, 1000 * MIB)))
        results.setdefault(title, []).append(times)

    for title, rounds in results.items():
        row(title, *(f"{statistics.median(column):.2f}" for column in zip(*rounds)))


def latency():
    """A full node gets new values at 10 MB/s. With `compression no` and random bytes it has no background work."""
    head("p99 of GET, µs", "calm", "compressing", "defragmenting")
    sample = shuffled(values.packages)
    large = [os.urandom(6144) for _ in range(500)]
    results = []

    def p99(first, then, *flags):
        with running(RONDACHE, 100, *flags) as server:
            keys = present(server, server.fill_with(first, 65 * MIB))
            writer = multiprocessing.Process(target=lambda: write(Connection(server.node), then))
            writer.start()

            times = []
            while writer.is_alive():
                times += read(server, keys[::50], 1000)
            return statistics.quantiles(times, n=100)[98] * 1e6

    def write(server, sample):
        depth = 8192 // len(sample[0]) if sample is large else 8
        began = time.monotonic()
        for first in range(0, 100 * MIB // 7000 * depth, depth):
            server.pipe(
                request(b"SET", name(key, b"new"), sample[key % len(sample)]) for key in range(first, first + depth)
            )
            time.sleep(max(0, began + first / depth * 7000 / (10 * MIB) - time.monotonic()))

    for _ in range(ROUNDS):
        results.append([p99(sample, sample, "--compression", "no"), p99(sample, sample), p99(noise(), large)])
    row("Rondache", *(f"{statistics.median(column):.0f}" for column in zip(*results)))


PARTS = {
    "kept": kept,
    "collections": collections,
    "hashes": hashes,
    "cluster": cluster,
    "shift": shift,
    "time": processor_time,
    "latency": latency,
}
multiprocessing.set_start_method("fork")
for part in sys.argv[3:] or PARTS:
    PARTS[part]()
