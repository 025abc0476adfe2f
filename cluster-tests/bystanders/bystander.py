"""The bystander, which measures how long other clients make it wait, and a value that compresses well."""

import json
import multiprocessing
import random
import time

from pykit import Refusal


def record(rng):
    """About 800 bytes of JSON, of which a dictionary leaves a quarter."""
    return json.dumps({f"attribute_of_the_product_{at}": rng.randrange(10**6) for at in range(20)}).encode()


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
        client = node.client(db)
        longest = 0
        errors = set()
        pipe.send("ready")

        while not pipe.poll(0.001):
            key = f"{prefix}:{random.randrange(100)}"
            began = time.monotonic()
            replies = client.all([("SET", key, "value"), ("GET", key)])
            longest = max(longest, time.monotonic() - began)
            errors.update(str(reply) for reply in replies if isinstance(reply, Refusal))

        pipe.send((longest * 1000, errors))
