"""Writers race with readers that load from a delayed standby. Each row changes once, so no later change mends it.

Each row is cached in five ways at once. A quarter of the writers forget their DEL. A reader comes at a random moment
around the commit, and one load in ten takes longer than the invalidator's three passes.
"""

import random
import time
from concurrent.futures import ThreadPoolExecutor

from pykit import wait_for
from stack import Postgres, psycopg
from tags import version

CACHES = ["plain", "rule", "invalidator", "both"]
# These rows share their statements and their timing.
GROUP = 20
LEASE_S = 3


def persist(server, statement):
    outages = psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction
    # The list makes a false result end the wait, too.
    [result] = wait_for("PostgreSQL has returned", lambda: [server()(statement)], pause=0.2, despite=outages)
    return result


class Races:
    def __init__(self, stack):
        self.stack = stack.begin(nodes=3, recovery_min_apply_delay="300ms")
        self.rows = range(0)
        for cache in ("rule", "both"):
            assert stack.cache("SHIELD", "SET", f"{cache}:", "LEASE", f"{LEASE_S}s") == "OK"

        stack.sql(
            "CREATE TABLE items (id int PRIMARY KEY, value text)",
            "INSERT INTO items SELECT generate_series(0, 60000), 'old'",
        )
        self.standby = Postgres(stack, stack.sql, recovery_min_apply_delay="300ms")

        stack.configure(
            {"items": ["invalidator:{id}", "both:{id}", "tag:{id}"]}, hosts=[self.standby.host, stack.sql.host]
        )
        stack.mend()
        self.invalidator = stack.start()

        self.faults = [
            self.no_fault,
            self.invalidator_is_killed,
            self.postgres_restarts,
            self.slot_is_dropped,
            self.switchover,
            self.node_dies,
        ]

    def no_fault(self):
        pass

    def invalidator_is_killed(self):
        self.invalidator.kill()
        self.invalidator = self.stack.start()

    def postgres_restarts(self):
        self.stack.sql.control("restart", "-mfast")

    def slot_is_dropped(self):
        end = "SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots"
        drop = "SELECT true FROM pg_drop_replication_slot('rondache_t1')"
        wait_for("the slot is dropped", lambda: self.stack.sql(end, drop), despite=psycopg.errors.ObjectInUse)

    def switchover(self):
        self.stack.sql.hand_over_to(self.standby)
        self.stack.sql, self.standby = self.standby, self.stack.sql

    def page(self, client, first):
        """The key of a page over the rows of a group. It has no rule, and no writer deletes it."""
        return f"page:{first}:{version(client, [first, first + GROUP - 1], 3600)}"

    def node_dies(self):
        self.stack.cluster.kill(self.stack.cluster.nodes[-1])

    def race(self, first):
        rng = random.Random(first)
        client = self.stack.cluster.nodes[0].client()
        keys = [f"{cache}:{row}" for cache in CACHES for row in range(first, first + GROUP)]

        def write():
            persist(
                lambda: self.stack.sql,
                f"UPDATE items SET value = 'new' WHERE id BETWEEN {first} AND {first + GROUP - 1}",
            )
            if rng.random() > 0.25:
                client("DEL", *keys)

        if reader_is_first := rng.random() < 0.25:
            client("DEL", *keys)
        else:
            write()
            time.sleep(rng.uniform(0, 0.6))

        began = time.monotonic()
        missed = [key for key, value in zip(keys, client.all(("GET", key) for key in keys)) if value is None]
        page = self.page(client, first)
        value = persist(lambda: self.standby, f"SELECT value FROM items WHERE id = {first}")

        if reader_is_first:
            write()

        time.sleep(1.6 if rng.random() < 0.1 else rng.uniform(0, 0.05))
        client("SET", page, value, "EX", 3600)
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
        pages = (self.page(self.stack.cache, first) for first in self.rows[::GROUP])
        keys = pages if cache == "pages" else (f"{cache}:{row}" for row in self.rows)
        values = self.stack.cache.all(("GETRANGE", key, 0, -1) for key in keys)
        return sum(value not in (b"", b"new") for value in values)
