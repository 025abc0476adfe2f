#!/usr/bin/env python3
"""Saving and loading, side by side: python3 benches/scripts/snapshots.py RONDACHE VALKEY_SERVER [ROUNDS]

Needs redis-cli. Prints a Markdown table of medians. The servers take turns, and only one runs at a time.
"""
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time

DATA = {"1 GB of 1 KB values": (1_000_000, 1024), "ten million small keys": (10_000_000, 16)}
PORT = 12_345
WRITES_PER_SECOND = 20_000


def ask(command):
    with socket.create_connection(("127.0.0.1", PORT)) as link:
        link.sendall(command.encode() + b"\r\n")
        return link.recv(65536).decode()


def start(program, folder):
    """Returns the process, and the seconds until it serves."""
    began = time.monotonic()
    flags = ["--port", str(PORT), "--dir", folder, "--save", ""]
    process = subprocess.Popen([program, *flags], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    while process.poll() is None:
        try:
            if ask("PING").startswith("+"):
                return process, time.monotonic() - began
        except OSError:
            pass
        time.sleep(0.01)
    sys.exit(f"{program} has ended")


def request(key, value):
    return b"*3\r\n$3\r\nSET\r\n$12\r\nkey:%08d\r\n$%d\r\n%b\r\n" % (key, len(value), value)


def fill(keys, size):
    """Each value is random text, which Valkey tries to compress."""
    text = os.urandom(1 << 16).hex().encode()
    pipe = subprocess.Popen(["redis-cli", "-p", str(PORT), "--pipe"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
    for first in range(0, keys, 10_000):
        pipe.stdin.write(b"".join(request(key, text[key % 99_991 : key % 99_991 + size]) for key in range(first, first + 10_000)))
    pipe.stdin.close()
    pipe.wait()


def resident(pid):
    """In bytes, with the child that a fork has made. Shared pages count once."""
    total = 0
    with open(f"/proc/{pid}/task/{pid}/children") as children:
        for each in [pid, *children.read().split()]:
            try:
                with open(f"/proc/{each}/smaps_rollup") as lines:
                    total += sum(int(line.split()[1]) * 1024 for line in lines if line.startswith("Pss:"))
            except OSError:
                pass
    return total


def load(keys, size, is_over):
    """Reads one key at a time, with a pipeline of writes every few milliseconds. Returns the p99 of the reads."""
    reader, writer = (socket.create_connection(("127.0.0.1", PORT)) for _ in range(2))
    times, written, key, began, value = [], 0, 1, time.monotonic(), b"w" * size
    while len(times) % 500 or not is_over():
        key = key * 48_271 % 2_147_483_647
        if written < (time.monotonic() - began) * WRITES_PER_SECOND:
            writer.sendall(b"".join(request((key + step * 7919) % keys, value) for step in range(50)))
            writer.recv(250, socket.MSG_WAITALL)
            written += 50
        sent = time.perf_counter()
        reader.sendall(b"GET key:%08d\r\n" % (key % keys))
        reader.recv(65536)
        times.append(time.perf_counter() - sent)
    return statistics.quantiles(times, n=100)[98]


def measure(program, folder, keys, size):
    process, loading = start(program, folder)
    try:
        began = time.monotonic()
        ask("SAVE")
        saving = time.monotonic() - began
        end = time.monotonic() + 2
        calm = load(keys, size, lambda: time.monotonic() > end)
        sizes, measured = [resident(process.pid)], [time.monotonic()]

        def is_saved():
            if time.monotonic() > measured[0] + 0.3:
                sizes.append(resident(process.pid))
                measured[0] = time.monotonic()
            return "rdb_bgsave_in_progress:0" in ask("INFO persistence")

        ask("BGSAVE")
        busy = load(keys, size, is_saved)
        return saving, loading, (max(sizes) / sizes[0] - 1) * 100, calm * 1e6, busy * 1e6
    finally:
        process.send_signal(signal.SIGKILL)
        process.wait()


def main():
    programs, rounds = sys.argv[1:3], int((sys.argv[3:] or [3])[0])
    print("| data | server | SAVE, s | start, s | memory while saving, + % | p99 of GET, µs | while saving |\n|---|---|---|---|---|---|---|")
    for name, (keys, size) in DATA.items():
        with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
            servers = list(zip(programs, [first, second]))
            for program, folder in servers:
                print(f"{name}: filling {program}", file=sys.stderr)
                process, _ = start(program, folder)
                fill(keys, size)
                ask("SAVE")
                process.kill()
                process.wait()
            results = [[measure(*server, keys, size) for server in servers] for _ in range(rounds)]
        for program, measured in zip(programs, zip(*results)):
            medians = " | ".join(f"{statistics.median(column):.1f}" for column in zip(*measured))
            print(f"| {name} | {os.path.basename(program)} | {medians} |", flush=True)


if __name__ == "__main__":
    main()
