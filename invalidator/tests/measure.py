"""Prints the figures of docs/invalidator.md. TEST_INVALIDATOR_BINARY and TEST_NODE_BINARY name the programs."""

import argparse
import os
import time
from pathlib import Path

from pykit import status_field, wait_for
from races import CACHES, LEASE_S, Races
from stack import Stack


def races(stack):
    all_races = Races(stack)
    for fault in all_races.faults:
        all_races.run(10_000, fault)
        time.sleep(3 * LEASE_S)
        print(fault.__name__, {cache: all_races.wrong(cache) for cache in [*CACHES, "pages"]}, flush=True)


def start(stack):
    stack.begin(nodes=3, autovacuum="off").sql("CREATE TABLE items (id int)")
    stack.configure({"items": ["item:{id}"]})
    stack.mend()
    return stack.start()


def latency(stack):
    start(stack)

    times_ms = []
    with stack.sql.connect() as connection:
        for row in range(2000):
            stack.cache("SET", f"item:{row}", "old")
            began = time.monotonic()
            connection.execute(f"INSERT INTO items VALUES ({row})")
            while stack.cache("EXISTS", f"item:{row}"):
                pass
            times_ms.append((time.monotonic() - began) * 1000)
            time.sleep(0.002)

    times_ms.sort()
    print(f"from sending the statement to the missing key: p50 {times_ms[1000]:.1f} ms, p99 {times_ms[1980]:.1f} ms")


def bulk(stack, rows=5_000_000):
    pid = start(stack).pid
    position = stack.sql(f"INSERT INTO items SELECT generate_series(1, {rows})", "SELECT pg_current_wal_flush_lsn()")

    began = time.monotonic()
    wait_for("all rows are confirmed", lambda: stack.sql.has_confirmed(position), seconds=3600, pause=0.5)
    rate = rows / (time.monotonic() - began)

    peak_mb = status_field(pid, "VmHWM") * 1024 / 1e6
    cpu_s = sum(map(int, Path(f"/proc/{pid}/stat").read_text().split()[13:15])) / os.sysconf("SC_CLK_TCK")
    print(f"{rows} rows, from commit to confirmation: {rate:.0f} a second, {peak_mb:.0f} MB, {cpu_s:.0f} s of CPU")


if __name__ == "__main__":
    cases = {case.__name__: case for case in (races, latency, bulk)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="+", choices=cases)
    for name in parser.parse_args().cases:
        with Stack() as stack:
            cases[name](stack)
