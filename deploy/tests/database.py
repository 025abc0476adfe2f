"""A PostgreSQL for the invalidator. It listens on all addresses, so the test needs a network of its own."""

import shutil
import tempfile
from pathlib import Path

from pykit import run
from support import step, wait_until

PASSWORD = "secret"


def config(host):
    """The invalidator's file, without [cache]."""
    postgres = f'[postgres]\nhost = "{host}:5432"\nuser = "invalidator"\ndatabase = "postgres"\n'
    return postgres + '[tables.users]\nkeys = ["user:{id}"]\nprefixes = ["user:"]\n'


def sql(statements):
    return run("psql", "--host=127.0.0.1", "--username=postgres", "--tuples-only", "--command", statements)


def start(cleanup):
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    folder = Path(tempfile.mkdtemp())
    cleanup(shutil.rmtree, folder)
    shutil.chown(folder, "postgres")

    def call(program, *words):
        return run(programs / program, "--pgdata=.", *words, user="postgres", cwd=folder)

    call("initdb", "--no-sync", "--encoding=UTF8", "--no-locale")
    (folder / "pg_hba.conf").write_text("host all invalidator all scram-sha-256\nhost all postgres all trust\n")
    (folder / "postgresql.conf").write_text(
        "listen_addresses = '*'\nunix_socket_directories = ''\nwal_level = logical\nmax_slot_wal_keep_size = 1GB\n"
    )

    call("pg_ctl", "--log=log", "start")
    cleanup(call, "pg_ctl", "--mode=immediate", "stop")

    sql(f"CREATE ROLE invalidator LOGIN REPLICATION PASSWORD '{PASSWORD}'")
    sql("CREATE TABLE users (id int PRIMARY KEY)")
    sql("CREATE PUBLICATION rondache FOR TABLE users")


def check_invalidation(client):
    """A new row deletes its key, and no other."""
    wait_until(
        "the invalidator reads the log",
        lambda: sql("SELECT state FROM pg_stat_replication") == "streaming",
        600,
        pause=1,
    )

    client("MSET", "user:7", "old", "user:8", "right")
    sql("INSERT INTO users VALUES (7)")
    wait_until("one key is deleted", lambda: client("MGET", "user:7", "user:8") == [None, "right"])
    step("the invalidator has deleted the key of a changed row")
