#!/usr/bin/env python3
"""Counts what requests, keys and an idle node cost, and fails if a count exceeds benches/budgets.toml.

Counts repeat far better than times, but busy cores raise some. It needs valgrind and strace, and a `release` build.
"""

import argparse
import contextlib
import os
import platform
import re
import statistics
import sys
import time
import tomllib
from pathlib import Path

from pykit import ROOT, TARGET, Client, Refusal, Server, run, status_field, threads_of, wait_for

TABLE = ROOT / "benches/budgets.toml"
TIMEOUT_S = 120
PAUSE_S = 0.05
DEPTH = 16
# Enough that the share of sampled keys hardly depends on the node's seed.
KEYS = 2048
# The median of so many rounds is taken, so the first may create the keys.
ROUNDS = 3
STORED_KEYS = 100_000
IDLE_S = 3
# A node is idle some seconds after its last work.
UNTIL_IDLE_S = 11
GET = "GET page:{{a}}{}"
SET = "SET page:{{a}}{} " + "v" * 64
# Name, preparation, request. These are counted in pipelines at a single node, in this order.
FEATURES = [
    ("LPUSH", [], "LPUSH list:{} element"),
    ("HSET", [], "HSET hash:{} field value"),
    ("EVAL", [], "EVAL return(redis.call('GET',KEYS[1])) 1 page:{{a}}{}"),
    ("SET with a TTL", [], SET + " EX 9999"),
    ("GET under a rule", ["SHIELD SET page:"], GET),
    ("SET under a rule", [], SET + " EX 9999"),
    ("GET as a restricted user", ["SHIELD DEL page:", "ACL SETUSER app on >p ~page:* +@read", "AUTH app p"], GET),
]
TYPES = {
    "string of 64 bytes": "SET key:{:08} " + "v" * 64,
    "string of 64 bytes with a TTL": "SET key:{:08} " + "v" * 64 + " EX 9999",
    "counter": "INCR key:{:08}",
    "hash of 5 fields": "HSET key:{:08} name ada city london plan free visits 17 theme dark",
    "list of 5": "RPUSH key:{:08} one two three four five",
    "set of 5": "SADD key:{:08} one two three four five",
    "sorted set of 10": "ZADD key:{:08} " + " ".join(f"{score} member{score}" for score in range(10)),
    "stream of 1 entry": "XADD key:{:08} 1-1 event login",
}


class Node(Server):
    """A node with one worker, and a connection to it."""

    tool = []
    profile = None

    def __init__(self, *flags):
        # Under strace the node is a child of the process, so the whole group must be killed.
        super().__init__("--threads", "1", *flags, binary=ARGS.binary, launcher=self.tool, process_group=0)

        try:
            self.connection = self.enter_context(self.wait_until_ready().client(decode=True))
            self.pid = self.connection.info("process_id", "server")
        except BaseException:
            self.close()
            raise

    def call(self, *lines):
        """Sends commands in one write, and returns the last reply. An error or a miss would spoil the counts."""
        return wait_for("the node is not paused", lambda: self.attempt(lines), TIMEOUT_S, PAUSE_S)[-1]

    def attempt(self, lines):
        """Returns None if a write was late. valgrind pauses a node for seconds when it begins to count."""
        replies = self.connection.all(line.split() for line in lines)

        failures = [(line, reply) for line, reply in zip(lines, replies) if reply is None or isinstance(reply, Refusal)]
        for line, reply in failures:
            assert reply and reply.startswith("TRYAGAIN This node was paused"), (line, reply)
        return None if failures else replies

    def used_memory(self):
        return self.connection.info("used_memory", "memory")

    def worker(self):
        return next(thread for thread in threads_of(self.pid) if (thread / "comm").read_text() == "worker-0\n")


class Instructions(Node):
    tool = ["valgrind", "--tool=callgrind", "--separate-threads=yes", "--fair-sched=yes", "--instr-atstart=no"]
    # jemalloc trims its caches at most every 10 ms, so far more often for each request than it would without the tool.
    tool += ["--toggle-collect=tcache_gc_event", "--collect-atstart=yes"]

    def control(self, *words):
        run("vgdb", f"--pid={self.pid}", *words, timeout=TIMEOUT_S)

    def begin(self):
        self.control("instrumentation", "on")

    def take(self):
        """The worker's instructions since the last call."""
        self.control("dump")
        (dump,) = self.folder.glob(f"callgrind.out.*.*-{threads_of(self.pid).index(self.worker()) + 1:02}")
        text = dump.read_text()
        dump.unlink()

        self.profile = text
        return int(re.search(r"(?m)^totals: (\d+)", text)[1])


class SystemCalls(Node):
    # Whether a clock needs a system call depends on the machine.
    tool = ["strace", "--follow-forks", "--output-separately", "--output=calls", "--raw=all", "--trace=!clock_gettime"]

    def begin(self):
        self.taken = 0

    def take(self):
        """The worker's system calls since the last call."""
        before = self.taken
        self.taken = (self.folder / f"calls.{self.worker().name}").read_bytes().count(b"\n")
        return self.taken - before


@contextlib.contextmanager
def pair(kind, *options):
    """A cluster of two nodes: the owner of the keys of GET and SET, and the other one."""
    with kind(*options) as first, kind(*options, "--join", first.address) as second:

        def is_settled(node):
            status = node.call("RONDACHE STATUS")
            return '"settled":true' in status and '"live_members":2' in status

        wait_for("the cluster has settled", lambda: is_settled(first) and is_settled(second), TIMEOUT_S, PAUSE_S)

        with Client(first.redirect_port) as redirecting:
            redirecting.socket.sendall(f"{GET.format(0)}\r\n".encode())
            is_moved = str(redirecting.reply()).startswith("MOVED")
        yield (second, first) if is_moved else (first, second)


class Meter:
    """Counts for requests that are sent to the first of some nodes."""

    def __init__(self, *nodes):
        self.nodes = nodes
        for node in nodes:
            node.begin()

        # The workers' timers run for longer on a slow or busy machine, so their share is subtracted. Most of them run
        # only while there are requests. So the share is what the same requests cost more when they are spread out.
        requests = [SET.format(number) for number in range(64)]
        pairs = [[self.round(requests, 1, pause_s) for pause_s in (0, 0.015)] for _ in range(ROUNDS + 1)][1:]
        self.timers_per_s = statistics.median(
            (slow - fast) / (slow_s - fast_s) for (fast, fast_s), (slow, slow_s) in pairs
        )

    def round(self, requests, depth, pause_s=0):
        """Sends the requests in pipelines of `depth`. Returns the count and the seconds."""
        began = time.monotonic()
        for first in range(0, len(requests), depth):
            self.nodes[0].call(*requests[first : first + depth])
            time.sleep(pause_s)
        took_s = time.monotonic() - began

        return sum(node.take() for node in self.nodes), took_s

    def row(self, name, request, depth):
        requests = [request.format(number) for number in range(KEYS)] * (4 if depth > 1 else 1)
        rounds = [self.round(requests, depth) for _ in range(ROUNDS)]
        count = statistics.median(count - took_s * self.timers_per_s for count, took_s in rounds)

        for number, node in enumerate(self.nodes):
            if ARGS.profiles and node.profile:
                ARGS.profiles.mkdir(parents=True, exist_ok=True)
                (ARGS.profiles / f"{name}.{number}").write_text(node.profile)

        return name, count / len(requests)

    def set_and_get(self, prefix=""):
        for name, request in ("SET", SET), ("GET", GET):
            yield self.row(f"{prefix}{name}", request, 1)
            yield self.row(f"{prefix}{name}, pipelined", request, DEPTH)


def of_requests(kind, features=()):
    with kind() as node:
        yield from (meter := Meter(node)).set_and_get()
        for name, preparation, request in features:
            node.call("PING", *preparation)
            yield meter.row(f"{name}, pipelined", request, DEPTH)

    # The tools slow a node down so much that the other might take it for dead.
    patient = ["--suspicion-timeout", "60s", "--request-deadline", "60s"]
    with pair(kind, *patient, "--replicas", "0") as (owner, entry):
        yield from Meter(entry, owner).set_and_get("forwarded ")

    # Without `write-acks` the number of effects in a frame would depend on the machine's speed.
    with pair(kind, *patient, "--write-acks", "1") as nodes:
        yield from Meter(*nodes).set_and_get("replicated ")


def of_keys():
    for name, request in TYPES.items():
        with Node() as node:
            # Some threads allocate for their start after the node is ready, and nothing shows when they are done.
            time.sleep(0.5)
            before = node.used_memory()

            for first in range(0, STORED_KEYS, 100):
                node.call(*(request.format(number) for number in range(first, first + 100)))
            yield name, (node.used_memory() - before) / STORED_KEYS


def wake_ups(node):
    def total():
        return sum(status_field(thread.name, "voluntary_ctxt_switches") for thread in threads_of(node.pid))

    def ticks():
        return sum(map(int, Path(f"/proc/{node.pid}/stat").read_text().rsplit(")")[-1].split()[11:13]))

    before = total()
    ticks_before = ticks()
    began = time.monotonic()
    time.sleep(IDLE_S)

    # A thread that never sleeps has no wake-ups.
    assert ticks() - ticks_before < 0.2 * IDLE_S * os.sysconf("SC_CLK_TCK"), "an idle node uses a fifth of a core"
    return (total() - before) / (time.monotonic() - began)


def of_wake_ups():
    with Node() as node:
        time.sleep(UNTIL_IDLE_S)
        # A slow machine only adds wake-ups, up to two thirds in one period. A further timer would show in every period.
        yield "single node", min(wake_ups(node) for _ in range(6))

    with pair(Node) as nodes:
        time.sleep(UNTIL_IDLE_S)
        yield "one of two members", statistics.mean(map(wake_ups, nodes))


def of_idle_memory():
    # The resident size differs by up to 6 % from one start to the next, so take the median of several nodes.
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(Node()) for _ in range(9)]
        time.sleep(IDLE_S)

        yield "used_memory", statistics.median(node.used_memory() for node in nodes) / 1024
        yield "resident, without the binary", statistics.median(status_field(node.pid, "RssAnon") for node in nodes)


SECTIONS = {
    "instructions": lambda: of_requests(Instructions, FEATURES),
    "system-calls": lambda: of_requests(SystemCalls),
    "bytes-per-key": of_keys,
    "idle-wake-ups-per-second": of_wake_ups,
    "idle-kib": of_idle_memory,
}


def check(section):
    """Prints a section's counts, and yields the names of those that exceed their budgets."""
    text = TABLE.read_text()
    budgets = tomllib.loads(text)[section]
    margin = budgets.pop("margin-percent")
    rows = ""
    print(f"\n{section:40}{'count':>10}{'budget':>10}  + {margin} %")

    for name, count in SECTIONS[section]():
        count = float(f"{count:.3g}") if count < 100 else round(count)
        budget = budgets.pop(name, None)
        assert count > 0 and (ARGS.update or count > (budget or 0) / 2), f"{name}: {count} is too good to be true"

        percent = 100 * (count / budget - 1) if budget else float("inf")
        verdict = "EXCEEDED" if percent > margin else "lower it by --update" if percent < -margin else ""
        print(f"  {name:38}{count:10}{budget or 0:10}{percent:+7.1f} %  {verdict}", flush=True)

        rows += f'"{name}" = {count}\n'
        if percent > margin and not ARGS.update:
            yield f"{section}: {name}"

    if ARGS.update:
        TABLE.write_text(re.sub(rf'(\[{section}\]\n.*\n)(".*\n)*', lambda old: old[1] + rows, text))
    else:
        yield from (f"{section}: {name} (not counted)" for name in budgets)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binary", nargs="?", default=TARGET / "release/rondache", type=os.path.abspath)
parser.add_argument("--only", choices=SECTIONS, help="only this section of the table")
parser.add_argument("--update", action="store_true", help="write the counts into the table")
parser.add_argument("--profiles", type=Path, metavar="FOLDER", help="keep the profiles there, for callgrind_annotate")
ARGS = parser.parse_args()

# Beside busy programs the requests are spread over more time, and more of each count is the estimate for the timers.
with contextlib.suppress(PermissionError):
    os.nice(-20)

if platform.machine() != "x86_64":
    print("SKIPPED: the budgets are those of x86-64", file=sys.stderr)
elif exceeded := [name for section in SECTIONS if ARGS.only in (None, section) for name in check(section)]:
    sys.exit("\nThese exceed their budgets:\n  " + "\n  ".join(exceeded))
