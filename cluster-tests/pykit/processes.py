"""Runs programs, to their end or in the background, and reads their figures in /proc."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import unittest
from pathlib import Path


def need(*programs):
    """Skips the test unless these programs are installed. Under .ci/run it fails instead."""
    if missing := [program for program in programs if not shutil.which(program)]:
        assert os.environ.get("TEST_REQUIRE_DEPLOY") != "1", f"required, and missing: {missing}"
        print(f"SKIPPED: not on this machine: {', '.join(missing)}", file=sys.stderr)
        raise unittest.SkipTest(f"needs {missing}")


def attempt(*words, timeout=600, **options):
    """Runs a program to its end. The result has its `returncode`, and its `stdout` and `stderr` as text."""
    options.setdefault("stdin", None if "input" in options else subprocess.DEVNULL)
    return subprocess.run([str(word) for word in words], capture_output=True, text=True, timeout=timeout, **options)


def run(*words, **options):
    """Returns the output of a program that must succeed."""
    ended = attempt(*words, **options)
    assert ended.returncode == 0, f"{ended.args}: exit code {ended.returncode}\n{ended.stdout}{ended.stderr}"
    return ended.stdout.strip()


class Process(subprocess.Popen):
    """A program in the background, which is killed at the end of its `with`. Its output goes to the file `log`, if any.

    If the options give it a process group of its own, its children are killed with it. On Linux it also ends with the
    thread that has started it, so it does not outlive a test that is killed.
    """

    def __init__(self, *words, log=None, **options):
        self.leads_group = options.get("start_new_session") or options.get("process_group") == 0
        if setpriv := shutil.which("setpriv"):
            words = [setpriv, "--pdeathsig=KILL", *words]

        with contextlib.ExitStack() as files:
            if log:
                options.update(stdout=files.enter_context(open(log, "w")), stderr=subprocess.STDOUT)
            super().__init__([str(word) for word in words], stdin=subprocess.DEVNULL, **options)

    def __exit__(self, *error):
        self.kill()
        super().__exit__(*error)

    def kill(self):
        """Returns when the process has ended."""
        if self.leads_group:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)

        super().kill()
        self.wait()


def threads_of(pid):
    """The folders of a process's threads, in the order of their start."""
    return list(Path(f"/proc/{pid}/task").iterdir())


def status_field(pid, name):
    """A number in the status of a process or a thread. Sizes are in KiB."""
    return int(re.search(rf"(?m)^{name}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1])


def cpu_seconds(pid):
    """The CPU time of a process's present threads."""
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads_of(pid)) / 1e9
