"""What all tests of deployments use: programs, waits, and a client that works all the time."""

import contextlib
import http.client
import os
import random
import shutil
import socket
import subprocess
import sys
import threading
import time
import unittest
import urllib.parse
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[1]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", DEPLOY.parent / "target"))
CHART = DEPLOY / "helm/rondache"


def need(*programs):
    """Skips the test unless these programs are installed. Under .ci/run it fails instead."""
    missing = [program for program in programs if not shutil.which(program)]
    assert not missing or os.environ.get("TEST_REQUIRE_DEPLOY") != "1", f"required, and missing: {missing}"
    if missing:
        print(f"SKIPPED: not on this machine: {', '.join(missing)}", file=sys.stderr)
        raise unittest.SkipTest(f"needs {missing}")


def attempt(*words, timeout=600, **options):
    """Runs a program to its end. Its `stderr` is a text, and so is its `stdout`."""
    options.setdefault("stdin", None if "input" in options else subprocess.DEVNULL)
    return subprocess.run([str(word) for word in words], capture_output=True, text=True, timeout=timeout, **options)


def run(*words, **options):
    """Returns the output of a program that must succeed."""
    ended = attempt(*words, **options)
    assert ended.returncode == 0, f"{ended.args}: exit code {ended.returncode}\n{ended.stdout}{ended.stderr}"
    return ended.stdout.strip()


def start(cleanup, log, *words):
    """Starts a program, and gives `cleanup` the function that ends it. It also ends if the test is killed."""
    words = ["setpriv", "--pdeathsig=KILL", *words] if shutil.which("setpriv") else words
    with open(log, "w") as file:
        process = subprocess.Popen([str(word) for word in words], stdin=subprocess.DEVNULL, stdout=file, stderr=file)
    cleanup(lambda: (process.kill(), process.wait()))
    return process


def step(text):
    print(f"{time.strftime('%T')} {text}", file=sys.stderr, flush=True)


def wait_until(what, holds, seconds=120, pause=0.2):
    """Returns the first true result of `holds`. A refused connection counts as false."""
    deadline, last = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if result := holds():
                return result
        except OSError as error:
            last = error
        time.sleep(pause)
    raise AssertionError(f"not within {seconds} s: {what} ({last})")


def fetch(url):
    """The body of a response. Any status but 200 is an `OSError`."""
    url = urllib.parse.urlsplit(url)
    with contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=20)) as connection:
        connection.request("GET", url._replace(scheme="", netloc="").geturl())
        response = connection.getresponse()
        body = response.read().decode()
    if response.status != 200:
        raise OSError(f"{url.geturl()}: {response.status} {body}")
    return body


class Refused(Exception):
    """An error reply."""


class Client:
    """One connection. It never retries, so that every failure is seen."""

    def __init__(self, host, port=6379, password=None):
        self.socket = socket.create_connection((host, port), timeout=60)
        self.replies = self.socket.makefile("rb")
        if password:
            self("AUTH", password)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.replies.close()
        self.socket.close()

    def __call__(self, *words):
        words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
        return self.reply()

    def reply(self):
        line = self.replies.readline().decode()
        kind, rest = line[:1], line[1:-2]
        if not line:
            raise ConnectionError("the node has closed the connection")
        if kind == "-":
            raise Refused(rest)
        if kind == "$":
            return None if rest == "-1" else self.replies.read(int(rest) + 2)[:-2].decode()
        return [self.reply() for _ in range(int(rest))] if kind == "*" else rest


class Load(threading.Thread):
    """Writes new keys and reads earlier ones, each time through another of the `hosts()`, until it is stopped."""

    def __init__(self, hosts, password, port=6379):
        super().__init__(daemon=True)
        self.hosts, self.password, self.port = hosts, password, port
        self.written, self.failures, self.requests = {}, [], 0
        self.is_over = threading.Event()
        self.start()

    def run(self):
        while not self.is_over.wait(0.02):
            try:
                with Client(host := random.choice(self.hosts()), self.port, self.password) as client:
                    client("SET", key := f"load:{self.requests}", key)
                    self.written[key] = time.monotonic()
                    client("MGET", *random.choices(list(self.written), k=10))
                self.requests += 3
            except Exception as error:
                self.failures.append(f"{time.strftime('%T')} {locals().get('host')}: {error!r}")

    def excuse(self, since, until):
        """These writes may be lost, because they were on their way to a replica."""
        for key in [key for key, at in list(self.written.items()) if since <= at <= until]:
            del self.written[key]

    def check(self, what):
        """No request has failed so far, and every key is there."""
        assert self.is_alive() and not self.failures, f"{what}: {len(self.failures)} failures: {self.failures[:5]}"
        keys = list(self.written)
        with Client(self.hosts()[0], self.port, self.password) as client:
            lost = [key for key, value in zip(keys, client("MGET", *keys)) if value != key]
        assert keys and not lost, f"{what}: {len(lost)} of {len(keys)} keys are lost: {lost[:5]}"
        step(f"{what}: {self.requests} requests so far without an error, and all {len(keys)} keys are there")

    def stop(self):
        self.is_over.set()
        self.join()
