"""Types the blocks of one page into one shell, as a reader would. CONTRIBUTING.md explains the blocks and their marks.

It takes the page's path, and expects namespaces of its own, in which all ports and the addresses of the pages are free.
"""

import os
import pty
import re
import select
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from pages import blocks, commands, is_for_developers
from pykit import ROOT, node_binary, run

PATIENCE_S = 60
STARTS_NODE = re.compile(r"rondache($| --(?!escaped)| demo| \S+\.conf)")
NEEDS_NODE = re.compile(r"\bredis-cli |\bcurl |\brondache (?!secret|check|completions|-)")


class Shell:
    def __init__(self, folder):
        (folder / "rondache").symlink_to(node_binary("debug"))

        # A terminal, because redis-cli prints its replies in another form to a pipe.
        self.terminal, end = pty.openpty()
        env = {"PATH": f"{folder}:{os.environ['PATH']}", "TERM": "dumb", "LC_ALL": "C.UTF-8", "RONDACHE_THREADS": "1"}
        self.bash = subprocess.Popen(["bash"], stdin=subprocess.PIPE, stdout=end, stderr=end, cwd=folder, env=env)
        self.folder = folder
        self.nodes = 0

    def type(self, line):
        """Returns the output of a line that must succeed."""
        os.write(self.bash.stdin.fileno(), f'{{ {line}\n}} </dev/null; echo "<exit $?>"\n'.encode())

        output = b""
        deadline = time.monotonic() + PATIENCE_S
        while not (end := re.search(rb"<exit (\d+)>\r\n", output)):
            is_readable = select.select([self.terminal], [], [], max(0, deadline - time.monotonic()))[0]
            assert is_readable, f"it has not ended:\n{output.decode()}"
            output += os.read(self.terminal, 65536)

        text = output[: end.start()].decode().replace("\r\n", "\n")
        assert end[1] == b"0", f"exit code {int(end[1])}:\n{text}"
        # The reader has the node, and so this notice, in another terminal.
        return re.sub(r"bash: line \d+: +\d+ Killed .*\n", "", text)

    def start_node(self, line):
        self.nodes += 1
        log = self.folder / f"{self.nodes}.log"
        log.touch()
        self.type(f"{{ exec {line}\n}} >{log} 2>&1 &")

        is_up = f"grep -qE 'accept connections on|serves every key' {log}"
        self.type(f"until {is_up} || ! kill -0 $!; do sleep 0.05; done; cat {log}; {is_up}")
        if address := re.search(r"--listen (\S+):(\d+)", line):
            self.type(f"until curl -sf http://{address[1]}:{int(address[2]) + 2000}/readyz; do sleep 0.05; done")


def compare(block, shown, output):
    def words(text):
        return [" ".join(line.split()) for line in text.strip().splitlines()]

    if "figures vary" in block.marks:
        is_equal = {line for line in words(shown) if not re.search(r"\d", line)} <= set(words(output))
    else:
        is_equal = re.fullmatch(re.escape("\n".join(words(shown))).replace("…", "(?s:.*)"), "\n".join(words(output)))
    assert is_equal or "output varies" in block.marks, f"the page shows\n{shown}but the output is\n{output}"


def play(block, shell):
    for name in block.marked("saved as"):
        (shell.folder / name).write_text(block.text)

    for line in block.marked("first"):
        shell.type(line)

    for line, shown in commands(block):
        line = line.replace("/etc/", f"{shell.folder}/etc/")
        if is_for_developers(line):
            continue

        print(f"{block.place}: {line}", flush=True)
        if STARTS_NODE.match(line):
            shell.start_node(line)
            continue

        if NEEDS_NODE.search(line) and not shell.nodes:
            shell.start_node("rondache")
        output = shell.type(line)
        if shown is None:
            # The exit code of redis-cli is 0 after an error reply, too.
            assert "(error)" not in output, output
        else:
            compare(block, shown, output)


def is_played(block):
    if block.marked("saved as"):
        return True

    return not block.marked("tested by") and not all(is_for_developers(line) for line, _ in commands(block))


if __name__ == "__main__":
    run("ip", "link", "set", "lo", "up")
    run("ip", "address", "add", "10.0.0.1/24", "dev", "lo")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        shell = Shell(Path(folder))
        for block in filter(is_played, blocks(ROOT / sys.argv[1])):
            play(block, shell)
