"""Real nodes of a `release` build, a client that can send gigabytes, and a bystander."""

import contextlib
import json
import multiprocessing
import os
import random
import re
import socket
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path

TARGET = Path(__file__).resolve().parents[2] / os.environ.get("CARGO_TARGET_DIR", "target")
PROGRAM = os.environ.get("TEST_NODE_BINARY", TARGET / "release/rondache")
MIB = 1 << 20


class Refusal(str):
    """An error reply."""


def request(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"".join([b"*%d\r\n" % len(words), *(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)])


def wait_for(what, holds, seconds=60):
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.02)


def record(rng):
    """About 800 bytes of JSON, of which a dictionary leaves a quarter."""
    return json.dumps({f"attribute_of_the_product_{at}": rng.randrange(10**6) for at in range(20)}).encode()


class Client:
    def __init__(self, port, db=0):
        self.socket = socket.create_connection(("127.0.0.1", port), 120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        if db:
            self("SELECT", db)

    def __call__(self, *words):
        return self.all([words])[0]

    def all(self, commands):
        commands = [request(*words) for words in commands]
        self.socket.sendall(b"".join(commands))
        return [self.reply() for _ in commands]

    def reply(self):
        line = self.reader.readline()
        if not line:
            raise ConnectionError("the node has closed the connection")
        kind, rest = line[:1], line[1:-2].decode()
        if kind in b"+-:":
            return {b"+": str, b"-": Refusal, b":": int}[kind](rest)
        if rest == "-1":
            return None
        return [self.reply() for _ in range(int(rest))] if kind == b"*" else self.reader.read(int(rest) + 2)[:-2]

    def fill(self, prefix, thousands, value):
        """Sets thousands of keys `PREFIX:000000:0`, `PREFIX:000000:1` …, each to what `value` makes of a generator."""
        rng = random.Random(1)
        pieces = b"".join(request("SET", f"{prefix}:######:{at}", value(rng)) for at in range(1000)).split(b"######")
        for thousand in thousands:
            self.socket.sendall((b"%06d" % thousand).join(pieces))
            replies = self.reader.read(5000)
            assert replies == b"+OK\r\n" * 1000, replies.replace(b"+OK\r\n", b"")[:200]


class StrictClient(Client):
    """For measurements, which an error reply would spoil."""

    def reply(self):
        reply = super().reply()
        assert not isinstance(reply, Refusal), reply
        return reply


class Node:
    def __init__(self, folder, flags, launcher):
        self.folder, self.flags, self.launcher = Path(folder), flags, launcher
        for self.port in random.sample(range(19401, 19700), 100):
            with contextlib.suppress(OSError):
                for offset in (0, 1000, 2000, 3000, 10_000):
                    socket.create_server(("127.0.0.1", self.port + offset)).close()
                break
        self.start()

    def start(self):
        flags = ["--port", str(self.port), "--dir", self.folder, "--logfile", "log", *self.flags]
        self.process = subprocess.Popen([*self.launcher, PROGRAM, *flags])

    def kill(self):
        self.process.kill()
        self.process.wait()

    def client(self, db=0):
        return Client(self.port, db)

    def get(self, path):
        with contextlib.suppress(OSError):
            return urllib.request.urlopen(f"http://127.0.0.1:{self.port + 2000}{path}", timeout=10).read()

    def status(self):
        return json.loads(self.get("/cluster") or "{}")

    def info(self, field):
        return int(re.search(rf"\b{field}:(\d+)", Client(self.port + 1000)("INFO").decode())[1])

    def peak_bytes(self):
        return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[1]) * 1024

    def private_bytes(self):
        return int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[1]) * 1024

    def tool(self, *words):
        done = subprocess.run([PROGRAM, *words, "--node", f"127.0.0.1:{self.port}"], capture_output=True, text=True, timeout=240)
        assert done.returncode == 0, done.stdout + done.stderr

    def doctor(self):
        command = [PROGRAM, "doctor", "--node", f"127.0.0.1:{self.port}"]
        return subprocess.run(command, capture_output=True, text=True, timeout=60).stdout


class Cluster(contextlib.ExitStack):
    def __init__(self, *flags, patience_s=60):
        super().__init__()
        self.flags, self.nodes, self.patience_s = flags, [], patience_s

    def add(self, count=1, launcher=list):
        for _ in range(count):
            join = ["--join", f"127.0.0.1:{self.nodes[0].port}"] if self.nodes else []
            node = Node(self.enter_context(tempfile.TemporaryDirectory()), [*self.flags, *join], launcher())
            self.callback(node.kill)
            self.nodes.append(node)
            wait_for("a node listens", node.status)
        self.settle()
        return list(self.nodes)

    def settle(self):
        is_settled = lambda status: status.get("settled") and status["live_members"] == len(self.nodes)
        is_done = lambda: all(node.get("/readyz") and is_settled(node.status()) for node in self.nodes)
        wait_for("the cluster has settled", is_done, self.patience_s)

    def kill(self, node):
        node.kill()
        self.nodes.remove(node)
        self.settle()

    def restart(self):
        subprocess.run([PROGRAM, "stop", "--cluster", "--node", f"127.0.0.1:{self.nodes[0].port}"], capture_output=True, check=True)
        for node in self.nodes:
            assert node.process.wait(self.patience_s) == 0
        for node in self.nodes:
            node.start()
        self.settle()


class Bystander:
    """Reads and writes small keys all over the cluster, from a process of its own, with a pause of 1 ms."""

    def __init__(self, node, db=0, prefix="bystander"):
        self.pipe, theirs = multiprocessing.Pipe()
        fork = multiprocessing.get_context("fork")
        self.process = fork.Process(target=self.run, args=(node, db, prefix, theirs), daemon=True)
        self.process.start()

    def __enter__(self):
        self.pipe.recv()
        return self

    def __exit__(self, *_):
        self.pipe.send("end")
        self.longest_ms, self.errors = self.pipe.recv()
        self.process.join()

    @staticmethod
    def run(node, db, prefix, pipe):
        client, longest, errors = node.client(db), 0, set()
        pipe.send("ready")
        while not pipe.poll(0.001):
            key, began = f"{prefix}:{random.randrange(100)}", time.monotonic()
            replies = client.all([("SET", key, "value"), ("GET", key)])
            longest = max(longest, time.monotonic() - began)
            errors.update(str(reply) for reply in replies if isinstance(reply, Refusal))
        pipe.send((longest * 1000, errors))
