#!/usr/bin/env python3
"""Kills one node of three under load, and draws the terminal session as kill-a-node.svg.

Everything shown is real: the commands run against nodes that this script starts on free ports of loopback.

    cargo build --release && python3 benches/scripts/kill-a-node.py

It needs redis-cli. RONDACHE names another binary than target/release/rondache.
"""

import json
import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import threading
import time

sys.dont_write_bytecode = True
import chart

DOCS = pathlib.Path(__file__).resolve().parents[2] / "docs"
RONDACHE = os.environ.get("RONDACHE", DOCS.parent / "target/release/rondache")
# One port decides about four more: 1000, 2000, 3000 and 10000 above.
OFFSETS = (0, 1000, 2000, 3000, 10000)


def free_port(above):
    """The first port above `above` that is free together with those that a node opens beside it."""
    for port in range(above + 1, 50000):
        sockets = []
        try:
            for offset in OFFSETS:
                sockets.append(socket.socket())
                sockets[-1].bind(("127.0.0.1", port + offset))
            return port
        except OSError:
            continue
        finally:
            for held in sockets:
                held.close()
    sys.exit("no free ports")


def output(*command):
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=30)
    return (done.stdout + done.stderr).rstrip()


def wait_until(what, condition, patience_s=60):
    deadline = time.monotonic() + patience_s
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out: {what}")
        time.sleep(0.1)


def is_settled(status):
    """Whether the survivors have taken over, and nothing moves any more."""
    return "  dead  " in status and "moving" not in status and "failovers" in status


def key_count(status):
    return sum(member["keys"] or 0 for member in json.loads(status)["members"])


class Client(threading.Thread):
    """Counts visits through one node, one command after the other, and remembers the slowest reply."""

    def __init__(self, port):
        super().__init__(daemon=True)
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.replies, self.errors, self.slowest_s, self.is_over = 0, 0, 0.0, False

    def run(self):
        number = 0
        while not self.is_over:
            number += 1
            began = time.monotonic()
            self.socket.sendall(b"INCR visits:%d\r\n" % (number % 1000))
            reply = self.socket.recv(4096)
            self.slowest_s = max(self.slowest_s, time.monotonic() - began)
            self.replies += 1
            self.errors += not reply.startswith(b":")


def draw(session, result):
    bottom = 58 + chart.LINE_STEP * len(session)
    shapes = [chart.heading("A node of three is killed"), *chart.terminal(58, session)]
    chart.save(DOCS / "kill-a-node.svg", [*shapes, chart.text(16, bottom, result, "start", "bold")], height=bottom + 20)


def main():
    session = []

    def show(command, text=""):
        session.append(f"$ {command}")
        if text:
            session.extend([*text.splitlines(), ""])

    with tempfile.TemporaryDirectory() as directory:
        ports, nodes = [], []
        for number in range(3):
            ports.append(free_port(ports[-1] if ports else 7000))
            join = ["--join", f"127.0.0.1:{ports[0]}"] if number else []
            listen = ["--listen", f"127.0.0.1:{ports[-1]}", "--dir", directory, "--node-name", f"node-{number + 1}"]
            log = open(pathlib.Path(directory) / f"{number}.log", "w")
            nodes.append(subprocess.Popen([str(RONDACHE), *listen, *join], stdout=log, stderr=log))
            show(" ".join(["rondache", *listen[:2], *join]) + " &")
        try:
            status = [RONDACHE, "status", "--node", f"127.0.0.1:{ports[0]}"]
            wait_until("three nodes share the keys", lambda: output(*status).count(" 33.3 %") == 3)
            client = Client(ports[0])
            client.start()
            wait_until("all members have reported their keys", lambda: key_count(output(*status, "--json")) == 1000)
            show(f"rondache status --node 127.0.0.1:{ports[0]}", output(*status))

            show(f"kill -9 {nodes[2].pid}   # node-3, while a client counts visits through node-1")
            nodes[2].kill()
            replies = client.replies
            wait_until("the client goes on", lambda: client.replies > replies + 5000)
            wait_until("replicas are made again", lambda: is_settled(output(*status)))
            client.is_over = True
            client.join()
            show(f"rondache status --node 127.0.0.1:{ports[0]}", output(*status))
        finally:
            for node in nodes:
                node.kill()
                node.wait()

    slowest_ms = client.slowest_s * 1000
    draw(session, f"The client: {client.replies:,} replies, {client.errors} errors, slowest reply {slowest_ms:.0f} ms.")


if __name__ == "__main__":
    main()
