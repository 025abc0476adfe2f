"""Real processes on loopback: PostgreSQL and its standbys, nodes, and invalidators."""

import contextlib
import json
import os
import re
import shutil
import sys
import tempfile
import unittest
from pathlib import Path

from pykit import TARGET, Cluster, Process, attempt, fetch, reserved_port, run, wait_for

PROGRAM = os.environ.get("TEST_INVALIDATOR_BINARY", TARGET / "debug/rondache-invalidator")
try:
    import psycopg

    BIN = Path(os.environ.get("TEST_POSTGRES_BIN") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent)
except (ImportError, ValueError):
    assert os.environ.get("TEST_REQUIRE_CLIENTS") != "1", "required, and missing: PostgreSQL or psycopg"
    print("SKIPPED: not on this machine: PostgreSQL or psycopg", file=sys.stderr)
    raise unittest.SkipTest("needs PostgreSQL and psycopg") from None

# PostgreSQL refuses to run as root.
OWNER = "postgres" if os.getuid() == 0 else None


def toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name.replace('_', '-')} = {toml(inner)}" for name, inner in value.items()) + "}"
    return "[" + ", ".join(map(toml, value)) + "]" if isinstance(value, list) else json.dumps(value)


class Postgres:
    # A folder with the result of the first initdb, which is quicker to copy than to repeat.
    blank = None

    def __init__(self, stack, primary=None, **settings):
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.port = stack.enter_context(reserved_port())
        self.host = f"127.0.0.1:{self.port}"
        if OWNER:
            shutil.chown(self.folder, OWNER)

        if primary:
            self.run(BIN / "pg_basebackup", "-D.", "-RN", "-cfast", "-h127.0.0.1", f"-p{primary.port}", "-Upostgres")
        elif self.blank:
            run("cp", "-aT", self.blank.name, self.folder)
        else:
            self.run(BIN / "initdb", "-D.", "-N", "-Upostgres", "-EUTF8", "--no-locale")
            rules = "host all invalidator all scram-sha-256\nhost all,replication postgres all trust\n"
            (self.folder / "pg_hba.conf").write_text(rules)
            Postgres.blank = tempfile.TemporaryDirectory()
            run("cp", "-aT", self.folder, self.blank.name)

        defaults = dict(
            port=self.port,
            listen_addresses="127.0.0.1",
            unix_socket_directories="",
            fsync="off",
            wal_level="logical",
            max_slot_wal_keep_size="10GB",
            wal_keep_size="64MB",
            wal_retrieve_retry_interval="200ms",
        )
        settings = defaults | settings
        (self.folder / "postgresql.conf").write_text(
            "".join(f"{name} = '{value}'\n" for name, value in settings.items())
        )

        self.control("start")
        stack.callback(self.control, "stop", "-mimmediate")

    def run(self, *words):
        # The user needs this capability if the programs are in a folder that only root may enter.
        caps = "+dac_read_search"
        as_owner = [
            "setpriv",
            f"--reuid={OWNER}",
            f"--inh-caps={caps}",
            f"--ambient-caps={caps}",
            "--securebits=+no_setuid_fixup",
        ]
        run(*(as_owner if OWNER else []), *words, cwd=self.folder, timeout=120)

    def control(self, *words):
        self.run(BIN / "pg_ctl", "-D.", "-llog", *words)

    def connect(self):
        return psycopg.connect(host="127.0.0.1", port=self.port, user="postgres", dbname="postgres", autocommit=True)

    def __call__(self, *statements):
        """Commits each statement, and returns the first value of the last."""
        with self.connect() as connection:
            last = [connection.execute(statement) for statement in statements][-1]
            return last.fetchone()[0] if last.description and last.rowcount else None

    def psql(self, script):
        """Goes on after errors, and returns them."""
        command = [BIN / "psql", "-qX", "-h127.0.0.1", f"-p{self.port}", "-Upostgres"]
        return attempt(*command, input=script, timeout=60).stderr

    def hand_over_to(self, standby):
        """A switchover, after which this server is the standby."""
        self.control("stop", "-mfast")
        standby.control("promote")

        (self.folder / "standby.signal").touch()
        (self.folder / "postgresql.auto.conf").write_text(
            f"primary_conninfo = 'host=127.0.0.1 port={standby.port} user=postgres'"
        )
        self.control("start")

    def set(self, name, value):
        self(f"ALTER SYSTEM SET {name} = '{value}'", "SELECT pg_reload_conf()")
        wait_for(f"{name} has changed", lambda: self(f"SHOW {name}") == value)

    def has_confirmed(self, position):
        return self(f"SELECT confirmed_flush_lsn >= '{position}' FROM pg_replication_slots WHERE NOT temporary")

    def await_confirmation(self, seconds=60):
        position = self("SELECT pg_current_wal_flush_lsn()")
        wait_for("all changes are confirmed", lambda: self.has_confirmed(position), seconds)


class Invalidator(Process):
    def __init__(self, stack, *words, **variables):
        self.log = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "log"
        super().__init__(PROGRAM, *words, log=self.log, **stack.options(**variables))
        stack.push(self)

    def says(self, words, times=1):
        def has_said():
            return self.log.read_text().count(words) >= times

        with contextlib.suppress(AssertionError):
            wait_for(words, lambda: has_said() or self.poll() is not None)
        assert has_said(), f"{words!r} is missing in:\n{self.log.read_text()}"
        return self

    def metric(self, name):
        page = fetch(re.search(r"http://\S+", self.log.read_text())[0])
        return int(re.search(rf"(?m)^rondache_invalidator_{name} (\d+)", page)[1])


class Stack(contextlib.ExitStack):
    def begin(self, nodes=1, **settings):
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.cluster = self.enter_context(Cluster("--threads=1"))
        self.cache = self.cluster.add(nodes)[0].client()
        self.sql = Postgres(self, **settings)
        self.sql("CREATE ROLE invalidator LOGIN REPLICATION PASSWORD 'secret'")
        return self

    def configure(self, tables, cache=(), **settings):
        """Each table has a list of templates, whose prefixes end at their first colon."""
        settings = dict(hosts=[self.sql.host], user="invalidator", database="postgres") | settings
        cache = dict(nodes=[node.address for node in self.cluster.nodes]) | dict(cache)

        def prefix(key):
            return (key["key"] if isinstance(key, dict) else key).split(":")[0] + ":"

        text = f"postgres = {toml(settings)}\ncache = {toml(cache)}\n[tables]\n"
        text += "".join(
            f"{name} = {toml(dict(keys=keys, prefixes=list(map(prefix, keys))))}\n" for name, keys in tables.items()
        )
        (self.folder / "invalidator.toml").write_text(text)

    def options(self, **variables):
        return dict(cwd=self.folder, env=dict(PGPASSWORD="secret") | variables)

    def call(self, command, **variables):
        return attempt(PROGRAM, command, timeout=60, **self.options(**variables))

    def mend(self):
        """Runs the statements that `check` prints."""
        return self.sql.psql(self.call("check").stdout)

    def start(self, until="reading the WAL", **variables):
        return Invalidator(self, "run", "--metrics=127.0.0.1:0", **variables).says(until)
