#!/usr/bin/env python3
"""Counts the instructions per request with callgrind, 16 deep, for each binary that is named.

Only the workers' threads count. The figures repeat within a few instructions, also on a busy machine.
"""

import contextlib
import re
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PORTS = (19101, 19102)
BATCHES = 3000
DEPTH = 16
# Enough that the share of sampled keys hardly depends on the node's seed.
KEYS = 2048
START_TIMEOUT_S = 120
GET = "GET page:{{a}}{}"
SET = "SET page:{{a}}{} " + "v" * 64
# Name, preparation, request.
CASES = [
    ("SET", [], SET),
    ("GET", [], GET),
    ("LPUSH", [], "LPUSH list {}"),
    ("SET with a TTL", [], SET + " EX 9999"),
    ("GET with a TTL", [], GET),
    ("the same under a rule", ["SHIELD SET page:"], GET),
    ("the same as a user with all rights", ["SHIELD DEL page:", "ACL SETUSER all on >p ~* &* +@all", "AUTH all p"], GET),
    ("the same as a restricted user", ["ACL SETUSER app on >p ~page:* +@read +ping", "AUTH app p"], GET),
]


def call(connection, lines, may_fail=False):
    """Sends commands in one write, and returns their replies."""
    encode = lambda words: f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    connection.sendall("".join(encode(line.split()) for line in lines).encode())
    replies = []
    with connection.makefile("rb") as reader:
        for _ in lines:
            head = reader.readline()
            assert may_fail or head[:1] in (b"+", b":", b"$") and head != b"$-1\r\n", head
            replies.append(reader.read(int(head[1:]) + 2) if head.startswith(b"$") else head)
    return replies


def wait_for(attempt):
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionError):
            if result := attempt():
                return result
        time.sleep(0.2)
    sys.exit("a node does not start")


@contextlib.contextmanager
def node(command, port, *options):
    """Yields the process, its folder and a connection."""
    with tempfile.TemporaryDirectory() as folder:
        command = [*command, "--port", str(port), "--threads", "1", "--replicas", "0", *options]
        with subprocess.Popen(command, cwd=folder, stderr=subprocess.DEVNULL) as process:
            try:
                yield process, Path(folder), wait_for(lambda: socket.create_connection(("127.0.0.1", port)))
            finally:
                process.kill()


def count(process, folder, connection, request):
    control = lambda action: subprocess.run(["callgrind_control", action, str(process.pid)], capture_output=True)
    batches = [[request.format(number) for number in range(first, first + DEPTH)] for first in range(0, KEYS, DEPTH)]
    for batch in batches:
        call(connection, batch)
    before = set(folder.iterdir())
    control("--zero")
    for turn in range(BATCHES):
        call(connection, batches[turn % len(batches)])
    control("--dump")
    threads = [file.read_text() for file in set(folder.glob("callgrind.out.*")) - before]
    totals = (int(re.search(r"(?m)^totals: (\d+)", text)[1]) for text in threads if "::net::connection" in text)
    return round(sum(totals) / BATCHES / DEPTH)


def measure(binary):
    counted = ["valgrind", "--tool=callgrind", "--separate-threads=yes", "--fair-sched=yes", binary]
    with node(counted, PORTS[0]) as (process, folder, connection):
        for name, preparation, request in CASES:
            if any(call(connection, [line], may_fail=True)[0].startswith(b"-") for line in preparation):
                break  # An older build has neither rules nor users.
            yield name, count(process, folder, connection, request)
    joining = ["--join", f"127.0.0.1:{PORTS[0]}", "--weight", "0"]
    with node([binary], PORTS[0]) as (*_, owner), node(counted, PORTS[1], *joining) as entry:
        wait_for(lambda: b"cluster_members_alive:2" in call(entry[2], ["INFO cluster"])[0])
        call(owner, [SET.format(number) for number in range(KEYS)])
        yield "forwarded GET, at the entry node", count(*entry, GET)


for path in sys.argv[1:] or ["target/dist/rondache"]:
    print(path)
    for case, instructions in measure(Path(path).absolute()):
        print(f"{instructions:8}  {case}", flush=True)
