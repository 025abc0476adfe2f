#!/usr/bin/env python3
"""Kills one node of three under load, and draws the terminal session as kill-a-node.svg.

Everything shown is real: the commands run against nodes that this script starts on free ports of loopback.

    cargo build --release && python3 benches/scripts/kill-a-node.py

TEST_NODE_BINARY names another binary than target/release/rondache.
"""

import contextlib
import json
import threading
import time

import chart
from pykit import ROOT, Node, Refusal, attempt, wait_for

DOCS = ROOT / "docs"
PAUSE_S = 0.1


def status_of(node, *flags):
    ended = attempt(node.binary, "status", "--node", node.address, *flags, timeout=30)
    return (ended.stdout + ended.stderr).rstrip()


def is_settled(status):
    """Whether the survivors have taken over, and nothing moves any more."""
    return "  dead  " in status and "moving" not in status and "failovers" in status


def key_count(status):
    return sum(member["keys"] or 0 for member in json.loads(status)["members"])


class Visitor(threading.Thread):
    """Counts visits through one node, one command after the other, and remembers the slowest reply."""

    def __init__(self, node):
        super().__init__(daemon=True)
        self.client = node.client()
        self.replies = 0
        self.errors = 0
        self.slowest_s = 0.0
        self.is_over = False

    def run(self):
        number = 0
        while not self.is_over:
            number += 1
            began = time.monotonic()
            reply = self.client("INCR", f"visits:{number % 1000}")

            self.slowest_s = max(self.slowest_s, time.monotonic() - began)
            self.replies += 1
            self.errors += isinstance(reply, Refusal)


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

    with contextlib.ExitStack() as stack:
        nodes = []
        for number in 1, 2, 3:
            join = ["--join", nodes[0].address] if nodes else []
            nodes.append(stack.enter_context(Node("--node-name", f"node-{number}", *join)))
            show(" ".join(["rondache", "--port", str(nodes[-1].port), *join, "&"]))
        first, _, victim = nodes
        wait_for("three nodes share the keys", lambda: status_of(first).count(" 33.3 %") == 3, pause=PAUSE_S)

        client = Visitor(first)
        client.start()
        wait_for("all keys are reported", lambda: key_count(status_of(first, "--json")) == 1000, pause=PAUSE_S)
        show(f"rondache status --node {first.address}", status_of(first))

        show(f"kill -9 {victim.process.pid}   # node-3, while a client counts visits through node-1")
        victim.kill()
        replies = client.replies
        wait_for("the client goes on", lambda: client.replies > replies + 5000, pause=PAUSE_S)
        wait_for("replicas are made again", lambda: is_settled(status_of(first)), pause=PAUSE_S)

        client.is_over = True
        client.join()
        show(f"rondache status --node {first.address}", status_of(first))

    slowest_ms = client.slowest_s * 1000
    draw(session, f"The client: {client.replies:,} replies, {client.errors} errors, slowest reply {slowest_ms:.0f} ms.")


if __name__ == "__main__":
    main()
