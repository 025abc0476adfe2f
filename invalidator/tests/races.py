"""Writers race with readers that load from a delayed standby. Each row changes once, so no later change mends it.

Each row is cached in four ways at once. A quarter of the writers forget their DEL. A reader comes at a random moment
around the commit, and one load in ten takes longer than the invalidator's three passes.
"""

import contextlib
import random
import time
from concurrent.futures import ThreadPoolExecutor

from stack import Postgres, psycopg, wait_for

CACHES = ["plain", "rule", "invalidator", "both"]
# These rows share their statements and their timing.
GROUP = 20
LEASE_S = 3


def persist(server, statement):
    deadline = time.monotonic() + 60
    while True:
        try:
            return server(statement)
        except psycopg.OperationalError:
            assert time.monotonic() < deadline, "PostgreSQL has not returned"
            time.sleep(0.2)


class Races:
    def __init__(self, stack):
        self.stack, self.rows = stack.begin(nodes=3), range(0)
        for cache in ("rule", "both"):
            assert stack.cache("SHIELD", "SET", f"{cache}:", "LEASE", f"{LEASE_S}s") == "OK"
        stack.sql("CREATE TABLE items (id int PRIMARY KEY, value text)", "INSERT INTO items SELECT generate_series(0, 50000), 'old'")
        self.standby = Postgres(stack, stack.sql, recovery_min_apply_delay="300ms")
        stack.configure({"items": ["invalidator:{id}", "both:{id}"]}, standbys=[self.standby.host])
        stack.mend()
        self.invalidator = stack.start()
        self.faults = [self.no_fault, self.invalidator_is_killed, self.postgres_restarts, self.slot_is_dropped, self.node_dies]

    def no_fault(self):
        pass

    def invalidator_is_killed(self):
        self.invalidator.kill()
        self.invalidator = self.stack.start()

    def postgres_restarts(self):
        self.stack.sql.control("restart", "-mfast")

    def slot_is_dropped(self):
        def is_dropped():
            with contextlib.suppress(psycopg.errors.ObjectInUse):
                end = "SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots"
                return self.stack.sql(end, "SELECT true FROM pg_drop_replication_slot('rondache_t1')")

        wait_for("the slot is dropped", is_dropped)

    def node_dies(self):
        self.stack.cluster.kill(self.stack.cluster.nodes[-1])

    def race(self, first):
        rng, client = random.Random(first), self.stack.cluster.nodes[0].client()
        keys = [f"{cache}:{row}" for cache in CACHES for row in range(first, first + GROUP)]

        def write():
            persist(self.stack.sql, f"UPDATE items SET value = 'new' WHERE id BETWEEN {first} AND {first + GROUP - 1}")
            if rng.random() > 0.25:
                client("DEL", *keys)

        if reader_is_first := rng.random() < 0.25:
            client("DEL", *keys)
        else:
            write()
            time.sleep(rng.uniform(0, 0.6))
        began = time.monotonic()
        missed = [key for key, value in zip(keys, client.all(("GET", key) for key in keys)) if value is None]
        value = persist(self.standby, f"SELECT value FROM items WHERE id = {first}")
        if reader_is_first:
            write()
        time.sleep(1.6 if rng.random() < 0.1 else rng.uniform(0, 0.05))
        # No rule covers a load that outlasts its LEASE, as one may on a busy machine.
        if time.monotonic() - began < LEASE_S - 1:
            client.all(("SET", key, value, "EX", 3600) for key in missed)

    def run(self, count, fault):
        """Returns when the invalidator has confirmed all changes. The fault comes after a third of the races."""
        self.rows = range(self.rows.stop, self.rows.stop + count)
        for cache in CACHES:
            self.stack.cache.all(("SET", f"{cache}:{row}", "old", "EX", 3600) for row in self.rows)
        with ThreadPoolExecutor(min(40, count // 100)) as pool:
            groups = [pool.submit(self.race, first) for first in self.rows[::GROUP]]
            groups[len(groups) // 3].result()
            fault()
            for group in groups:
                group.result()
        self.stack.sql.await_confirmation()

    def wrong(self, cache):
        # GET would hide a due value from its first reader.
        values = self.stack.cache.all(("GETRANGE", f"{cache}:{row}", 0, -1) for row in self.rows)
        return sum(value not in (b"", b"new") for value in values)
