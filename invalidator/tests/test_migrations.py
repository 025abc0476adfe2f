"""Random migrations, locks and switchovers, while an application writes and caches.

No statement of the application may fail, and no wrong value may stay unless the invalidator reports a problem.
TEST_SEED repeats a run's choices, and TEST_ROUNDS sets its length.
"""

import os
import random
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from pykit import wait_for
from stack import Postgres, Stack, psycopg
from tags import version

TABLES = "plain", "parted"
ROWS = range(20)
# A migration that does not fit the present schema, or this version of PostgreSQL, fails and changes nothing.
MIGRATIONS = """
ALTER TABLE {t} ADD s{n} int GENERATED ALWAYS AS (id) STORED
ALTER TABLE {t} ADD virtual int GENERATED ALWAYS AS (id) VIRTUAL
ALTER TABLE {t} ALTER value TYPE bigint USING value + 1000
ALTER TABLE plain DROP CONSTRAINT plain_pkey
ALTER TABLE plain REPLICA IDENTITY NOTHING
CREATE UNIQUE INDEX i{n} ON plain (id, name); ALTER TABLE plain REPLICA IDENTITY USING INDEX i{n}; DROP INDEX i{n}
BEGIN; CREATE TABLE next AS SELECT id, name, value + 1 AS value FROM plain; DROP TABLE plain; ALTER TABLE next RENAME TO plain; COMMIT
CREATE TABLE p{n} PARTITION OF parted FOR VALUES IN ({row}); INSERT INTO parted VALUES ({row}, {row}, 0)
ALTER TABLE parted DETACH PARTITION low; UPDATE low SET value = value + 1; ALTER TABLE parted ATTACH PARTITION low FOR VALUES IN (0, 1, 2)
BEGIN; TRUNCATE high; INSERT INTO parted VALUES (3, 3, {n}); COMMIT
BEGIN; LOCK {t}; SELECT pg_sleep(1); COMMIT
VACUUM FULL {t}
ALTER PUBLICATION rondache DROP TABLE {t}; UPDATE {t} SET value = value + 1; ALTER PUBLICATION rondache ADD TABLE {t}
DROP PUBLICATION rondache
switchover
""".strip().splitlines()  # noqa: E501, each migration has one line


class Migrating(unittest.TestCase):
    def wrong_values(self, sql, cache):
        """Loads what is missing, and returns the keys whose cached values differ from their rows."""
        wrong = []
        for table in TABLES:
            keys = [f"value:{version(cache, [f'{table}:{row}'], 3600)}" for row in ROWS]
            rows = dict(sql.execute(f"SELECT name, value FROM {table}").fetchall())
            for row, old in zip(
                ROWS, cache.all(("SET", key, rows.get(row, -1), "NX", "GET") for row, key in zip(ROWS, keys))
            ):
                wrong += [(table, row)] if old and int(old) != rows.get(row, -1) else []
        return wrong

    def run_application(self, stack, rng, ended):
        cache = stack.cluster.nodes[0].client()
        while not ended.wait(0.1):
            try:
                with stack.sql.connect() as sql:
                    sql.execute(
                        "".join(
                            f"UPDATE {table} SET value = value + 1 WHERE id = {rng.choice(ROWS)}; COMMIT;"
                            for table in TABLES
                        )
                    )
                    self.wrong_values(sql, cache)
            except psycopg.Error as error:
                # Only a switchover may fail a statement: by a lost connection, a shutdown, or at a standby.
                self.assertIn(error.sqlstate, (None, "57P01", "25006"), error)

    def test_no_statement_fails_and_no_value_stays_wrong_in_silence(self):
        print(f"TEST_SEED={(seed := int(os.environ.get('TEST_SEED', 1)))}", flush=True)
        rng = random.Random(seed)
        stack = self.enterContext(Stack()).begin()
        stack.sql(
            "CREATE TABLE plain (id int PRIMARY KEY, name int NOT NULL, value int)",
            "CREATE TABLE parted (LIKE plain INCLUDING ALL) PARTITION BY LIST (id)",
            "CREATE TABLE low PARTITION OF parted FOR VALUES IN (0, 1, 2)",
            "CREATE TABLE high PARTITION OF parted FOR VALUES IN (3, 4)",
            *(f"INSERT INTO {table} SELECT id, id, 0 FROM generate_series(0, 4) id" for table in TABLES),
        )

        standby = Postgres(stack, stack.sql)
        stack.configure({}, hosts=[stack.sql.host, standby.host])
        with (stack.folder / "invalidator.toml").open("a") as file:
            file.writelines(
                f'{table} = {{ keys = ["tag:{table}:{{name}}"], prefixes = ["tag:{table}:"] }}\n' for table in TABLES
            )
        stack.mend()

        invalidator = stack.start()
        todo = []
        for number in range(int(os.environ.get("TEST_ROUNDS", len(MIGRATIONS)))):
            todo = todo or rng.sample(MIGRATIONS, len(MIGRATIONS))
            migration = todo.pop().format(t=rng.choice(TABLES), n=number, row=rng.choice(ROWS[5:]))

            application = ThreadPoolExecutor().submit(
                self.run_application, stack, random.Random(number), ended := threading.Event()
            )
            self.addCleanup(ended.set)

            if is_down := rng.random() < 0.3 and "DROP PUBLICATION" not in migration:
                invalidator.kill()
            if migration == "switchover":
                stack.sql.hand_over_to(standby)
                stack.sql, standby = standby, stack.sql
            else:
                stack.sql.psql(migration)

            stack.sql(*(f"UPDATE {table} SET value = value + 1 WHERE id = 4" for table in TABLES))
            if is_down:
                invalidator = stack.start("metrics are at")
            ended.set()
            application.result()

            with stack.sql.connect() as sql:

                def is_right():
                    return not self.wrong_values(sql, stack.cache) or time.sleep(0.2)

                def is_reported():
                    return invalidator.metric("problems") or not invalidator.metric("active")

                wait_for(f"all is right, or reported: {migration}", lambda: is_right() or is_reported())

                sql.execute("".join(f"ALTER TABLE {table} DROP IF EXISTS virtual;" for table in TABLES))
                self.assertEqual(stack.mend(), "")
                wait_for(f"all is right after the remedy: {migration}", lambda: is_right() and not is_reported())
