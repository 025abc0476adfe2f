#!/usr/bin/env python3
"""Measures how fast keys move when a second node joins, a third joins, the third leaves, and one of three dies.

One client reads from the first node meanwhile, with a pause of 1 ms. Rates count the bytes of keys in memory.
"""
import argparse
import contextlib
import json
import socket
import subprocess
import tempfile
import threading
import time
import urllib.request

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--program", default="target/release/rondache")
parser.add_argument("--keys", type=int, default=22_000_000, help="each has a value of 100 bytes")
parser.add_argument("--port", type=int, default=7701, help="that of the first node")
parser.add_argument("--maxmemory", default="0")
parser.add_argument("--seconds", type=int, default=600, help="the limit for each step")
options = parser.parse_args()
cleanup, nodes, waits = contextlib.ExitStack(), {}, []


def status(number):
    with contextlib.suppress(OSError):
        return json.load(urllib.request.urlopen(f"http://127.0.0.1:{options.port + number + 2000}/cluster", timeout=5))


def start(number):
    flags = f"--port {options.port + number} --threads 1 --enable-debug-command yes --maxmemory {options.maxmemory}"
    flags += f" --dir {cleanup.enter_context(tempfile.TemporaryDirectory())} --loglevel warning"
    flags += f" --join 127.0.0.1:{options.port}" * (number > 0)
    nodes[number] = subprocess.Popen([options.program, *flags.split()])
    cleanup.callback(nodes[number].kill)


def settle():
    deadline = time.monotonic() + options.seconds
    while time.monotonic() < deadline:
        if all(it and it["settled"] and it["live_members"] == len(nodes) for it in map(status, nodes)):
            return True
        time.sleep(0.25)
    return False


def used():
    return {number: it["members"][it["myself"]]["memory_bytes"] for number, it in zip(nodes, map(status, nodes))}


def read(client):
    with contextlib.suppress(OSError):
        while True:
            began = time.monotonic()
            client.sendall(b"EXISTS k0:%d\r\n" % len(waits))
            client.recv(1024)
            waits.append(time.monotonic() - began)
            time.sleep(0.001)


def measure(name, change):
    before, began, first = used(), time.monotonic(), len(waits)
    change()
    is_settled, took, seen = settle(), time.monotonic() - began, sorted(waits[first:])
    mb = sum(max(0, after - before.get(number, 0)) for number, after in used().items()) / 1e6
    print(f"{name}: {mb:.0f} MB in {took:.1f} s, {mb / took:.0f} MB/s; "
          f"reads: p99 {seen[len(seen) * 99 // 100] * 1e3:.1f} ms, longest {seen[-1] * 1e3:.0f} ms", flush=True)
    if not is_settled:
        raise SystemExit("the cluster has not settled")


with cleanup:
    start(0)
    settle()
    connection = socket.create_connection(("127.0.0.1", options.port))
    for part in range(100):
        connection.sendall(b"DEBUG POPULATE %d k%d 100\r\n" % (options.keys // 100, part))
        assert connection.recv(1024) == b"+OK\r\n"
    print(f"{used()[0] / 1e6:.0f} MB are written", flush=True)
    threading.Thread(target=read, args=(connection,), daemon=True).start()
    measure("a second node joins", lambda: start(1))
    measure("a third joins", lambda: start(2))
    measure("it leaves", lambda: nodes.pop(2).terminate())
    measure("another joins", lambda: start(3))
    measure("it dies", lambda: nodes.pop(3).kill())
