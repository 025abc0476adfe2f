"""Starts nodes, clusters and Valkey on loopback. The end of a `with` kills them, and removes their files."""

import contextlib
import json
import os
import shutil
import tempfile
from pathlib import Path

from .client import Client
from .network import ADMIN_OFFSET, REDIRECT_OFFSET, fetch, reserved_port
from .paths import node_binary
from .processes import Process, attempt, run, status_field
from .waiting import wait_for


class Server(contextlib.ExitStack):
    """A server with a port and a folder of its own. It gets no other flags than `--port` and the given ones.

    `launcher` is a command that runs the binary, such as valgrind. The `options` are those of `Process`.
    """

    def __init__(self, *flags, binary=None, launcher=(), **options):
        super().__init__()
        binary = binary or node_binary()
        assert shutil.which(binary), f"{binary} is not built or installed"
        self.binary = os.path.abspath(shutil.which(binary))
        self.flags = list(flags)
        self.launcher = launcher
        self.options = options

        self.port = self.enter_context(reserved_port())
        self.redirect_port = self.port + REDIRECT_OFFSET
        self.admin_port = self.port + ADMIN_OFFSET
        self.address = f"127.0.0.1:{self.port}"

        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.log = self.folder / "log"
        self.log.touch()

        self.start()
        self.callback(self.kill)

    def start(self):
        """Starts the process, also after it has ended. Does not wait for it."""
        self._spawn(log=self.log)

    def _spawn(self, *flags, log=None):
        command = [*self.launcher, self.binary, "--port", self.port, *flags, *self.flags]
        self.process = Process(*command, log=log, cwd=self.folder, **self.options)

    def wait_until_ready(self):
        """Waits for the end of the first start, and returns the server. It makes no connection."""

        def is_ready():
            assert self.process.poll() is None, f"{self.binary} has ended:\n{self.log.read_text()}"
            return b"to accept connections" in self.log.read_bytes()

        wait_for("the server is ready", is_ready, seconds=120)
        return self

    def kill(self):
        self.process.kill()

    def client(self, db=0, **options):
        return Client(self.port, db=db, **options)

    def peak_bytes(self):
        return status_field(self.process.pid, "VmHWM") * 1024

    def private_bytes(self):
        return status_field(self.process.pid, "RssAnon") * 1024


class Valkey(Server):
    """Valkey or Redis, without snapshots."""

    def __init__(self, *flags, binary="valkey-server", **options):
        super().__init__("--bind", "127.0.0.1", "--save", "", *flags, binary=binary, **options)


class Node(Server):
    """A node that keeps its keys through a restart. It writes its log itself, so a panic shows in the test's output."""

    def start(self):
        self._spawn("--dir", self.folder, "--logfile", self.log.name)

    def get(self, path):
        """A page of the admin port, or None if the node does not serve it now."""
        with contextlib.suppress(OSError):
            return fetch(f"http://127.0.0.1:{self.admin_port}{path}")

    def status(self):
        return json.loads(self.get("/cluster") or "{}")

    def info(self, field):
        """A number in INFO, for this node alone."""
        with Client(self.redirect_port) as client:
            return client.info(field)

    def owned_slots(self):
        with Client(self.redirect_port) as client:
            ranges = client("CLUSTER", "SLOTS")

        owned = [range(first, last + 1) for first, last, owner, *_ in ranges if owner[1] == self.redirect_port]
        return [slot for slots in owned for slot in slots]

    def tool(self, *words, timeout=240):
        """Returns the output of a subcommand that must succeed."""
        return run(self.binary, *words, "--node", self.address, timeout=timeout)

    def doctor(self):
        return attempt(self.binary, "doctor", "--node", self.address, timeout=60).stdout


class Cluster(contextlib.ExitStack):
    """Nodes with the same flags. It begins without any, and each change returns when the cluster has settled."""

    def __init__(self, *flags, binary=None, patience_s=60):
        super().__init__()
        self.flags = list(flags)
        self.binary = binary
        self.patience_s = patience_s
        self.nodes = []

    def add(self, count=1, launcher=list):
        """Returns all nodes. `launcher` is called for each new one, and returns the command that runs its binary."""
        for _ in range(count):
            join = ["--join", self.nodes[0].address] if self.nodes else []
            node = self.enter_context(Node(*self.flags, *join, binary=self.binary, launcher=launcher()))
            self.nodes.append(node)
            wait_for("a node listens", node.status)

        self.settle()
        return list(self.nodes)

    def settle(self):
        def is_settled(node):
            status = node.status() if node.get("/readyz") else {}
            return status.get("settled") and status["live_members"] == len(self.nodes)

        wait_for("the cluster has settled", lambda: all(map(is_settled, self.nodes)), self.patience_s)

    def kill(self, node):
        node.kill()
        self.nodes.remove(node)
        self.settle()

    def restart(self):
        self.nodes[0].tool("stop", "--cluster", timeout=None)
        for node in self.nodes:
            assert node.process.wait(self.patience_s) == 0

        for node in self.nodes:
            node.start()
        self.settle()
