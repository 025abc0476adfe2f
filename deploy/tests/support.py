"""What the tests of deployments add to pykit: their defaults, and a client that works all the time."""

import random
import sys
import threading
import time

from pykit import ROOT, Client, Process, wait_for

DEPLOY = ROOT / "deploy"
CHART = DEPLOY / "helm/rondache"


def start(cleanup, log, *words):
    """Starts a program, and gives `cleanup` the function that ends it."""
    process = Process(*words, log=log)
    cleanup(process.kill)
    return process


def step(text):
    print(f"{time.strftime('%T')} {text}", file=sys.stderr, flush=True)


def wait_until(what, holds, seconds=120, pause=0.2):
    """Waits for a deployment, which is slow to ask, and refuses connections while it starts."""
    return wait_for(what, holds, seconds, pause, despite=OSError)


def connect(host, port=6379, password=None):
    return Client(port, host=host, password=password, strict=True, decode=True, timeout_s=60)


class Load(threading.Thread):
    """Writes new keys and reads earlier ones, each time through another of the `hosts()`, until it is stopped."""

    def __init__(self, hosts, password, port=6379):
        super().__init__(daemon=True)
        self.hosts = hosts
        self.password = password
        self.port = port
        self.written = {}
        self.failures = []
        self.requests = 0
        self.is_over = threading.Event()
        self.start()

    def run(self):
        while not self.is_over.wait(0.02):
            try:
                with connect(host := random.choice(self.hosts()), self.port, self.password) as client:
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
        with connect(self.hosts()[0], self.port, self.password) as client:
            lost = [key for key, value in zip(keys, client("MGET", *keys)) if value != key]
        assert keys and not lost, f"{what}: {len(lost)} of {len(keys)} keys are lost: {lost[:5]}"
        step(f"{what}: {self.requests} requests so far without an error, and all {len(keys)} keys are there")

    def stop(self):
        self.is_over.set()
        self.join()
