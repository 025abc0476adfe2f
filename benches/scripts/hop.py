#!/usr/bin/env python3
"""Measures what a plain client costs at one of three nodes, beside one Valkey with a replica. Then it compares
single servers, for a script and for large values.

The load is that of redis-benchmark with 50 connections. The servers take turns, and each figure is a median.
"""

import argparse
import contextlib
import hashlib
import socket
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[2] / "cluster-tests/bystanders"))
import nodes

KEY = "key:__rand_int__"
SET = f"SET {KEY} {'v' * 64}"
# The title, the requests of a round, and the arguments of redis-benchmark.
LOADS = [
    ("GET", 20_000, f"GET {KEY}"),
    ("SET", 20_000, SET),
    ("GET, 16 deep", 160_000, f"-P 16 GET {KEY}"),
    ("MGET of 10", 10_000, "MGET" + f" {KEY}" * 10),
]
LIMITER = b"local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], ARGV[1], 'NX') return {n, redis.call('PTTL', KEYS[1])}"
EVALSHA = f"-r 10000 EVALSHA {hashlib.sha1(LIMITER).hexdigest()} 1 rate:__rand_int__ 600"
SINGLE_LOADS = [
    ("EVALSHA of a rate limiter", 10_000, EVALSHA),
    ("EVALSHA of a rate limiter, 16 deep", 32_000, f"-P 16 {EVALSHA}"),
    ("GET of 100 KB, 16 deep", 4_000, f"-r 1000 -P 16 GET {KEY}"),
]


def start_valkey(stack, *flags):
    """Returns its port and its process."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    log = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "log"
    flags = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--repl-diskless-sync-delay", "0", "--logfile", log, *flags]
    process = stack.enter_context(subprocess.Popen([options.valkey, *flags], cwd=log.parent))
    stack.callback(process.kill)
    nodes.wait_for("Valkey listens", lambda: log.exists() and "Ready to accept" in log.read_text())
    return port, process


def run(port, processes, requests, load):
    """Returns the processor time of a request in µs: in the first process, and in all."""
    used = lambda process: sum(int(task.read_text().split()[0]) for task in Path(f"/proc/{process.pid}").glob("task/*/schedstat"))
    before = list(map(used, processes))
    subprocess.run(f"redis-benchmark -p {port} -r 100000 -n {requests} {load}".split(), capture_output=True, check=True)
    spent = [(used(process) - earlier) / requests / 1000 for process, earlier in zip(processes, before)]
    return spent[0], sum(spent)


def compare(servers, loads):
    print("| µs per request | the client's node | all nodes | Valkey | with its replica | ratio of the sums |\n|---|--:|--:|--:|--:|--:|")
    for title, *load in loads:
        rounds = [[time for server in servers for time in run(*server, *load)] for _ in range(options.rounds)]
        times = " | ".join(f"{statistics.median(column):.1f}" for column in zip(*rounds))
        print(f"| {title} | {times} | {statistics.median(ours / theirs for _, ours, _, theirs in rounds):.2f} |", flush=True)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("program", nargs="?", default=nodes.PROGRAM, help="default: %(default)s")
parser.add_argument("--valkey", default="valkey-server", help="it should have jemalloc")
parser.add_argument("--rounds", type=int, default=9)
options = parser.parse_args()
nodes.PROGRAM = options.program
with contextlib.ExitStack() as stack:
    three = stack.enter_context(nodes.Cluster("--threads", "1", "--maxmemory", "1gb")).add(3)
    port, primary = start_valkey(stack)
    _, replica = start_valkey(stack, "--replicaof", "127.0.0.1", str(port))
    nodes.wait_for("Valkey has its replica", lambda: b"state=online" in nodes.Client(port)("INFO", "replication"))
    servers = [(three[0].port, [node.process for node in three]), (port, [primary, replica])]
    for server in servers:
        run(*server, 500_000, f"-P 64 {SET}")
    compare(servers, LOADS)
with contextlib.ExitStack() as stack:
    [node], (port, valkey) = stack.enter_context(nodes.Cluster("--threads", "1")).add(1), start_valkey(stack)
    servers = [(node.port, [node.process]), (port, [valkey])]
    for server in servers:
        nodes.Client(server[0])("SCRIPT", "LOAD", LIMITER)
        run(*server, 10_000, "-r 1000 -d 100000 -t set")
    print("\nOne node, and Valkey without a replica:\n")
    compare(servers, SINGLE_LOADS)
