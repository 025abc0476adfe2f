#!/usr/bin/env python3
"""Runs Valkey's Tcl suite against Valkey and against a node, and prints the results of docs/compatibility.md.

A test counts if Valkey passes it. differences.toml must explain each of these tests that the node does not pass.
The exit code is 1 otherwise.
"""

import argparse
import contextlib
import itertools
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from pykit import Process, Server, Valkey, reserved_port

# Tests of SYNC, of persistence and of modules. Those of IPv6 change the address of a running server.
TAGS = "-needs:repl -repl -needs:save -aof -modules -ipv6"
LEFT_OUT = {"aofrw", "fuzzer", "io-threads", "mptcp"}
# The suite skips these units for an external server. Their blocks that need no files work with one, too.
OPENED = ("acl", "acl-v2", "auth")
RUN_TIMEOUT_S = 900
SILENCE_MAX_S = 60
RUNS_MAX = 6
# The suite listens just below its base port. Among the ephemeral ports, a client could take that one first.
SUITE_PORTS = itertools.cycle(range(23000, 29000, 100))
DIFFERENCES = tomllib.loads(Path(__file__).with_name("differences.toml").read_text())


def reason_of(test):
    matches = (reason for reason, parts in DIFFERENCES.items() if any(part in test for part in parts))
    return next(matches, None)


def start_server(name, tls_port):
    flags = ["--enable-debug-command", "yes"]
    if tls_port:
        flags += ["--tls-port", tls_port]
        for setting, file in ("cert", "server.crt"), ("key", "server.key"), ("ca-cert", "ca.crt"):
            flags += [f"--tls-{setting}-file", options.source / "tests/tls" / file]

    if name == "valkey":
        return Valkey(*flags, binary=options.valkey, start_new_session=True)

    flags += ["--ttl-jitter", "0", "--maxmemory-policy", "noeviction"]
    flags += [f"--{kind}-listen=127.0.0.1:0" for kind in ("bus", "admin", "redirect", "replica")]
    flags += ["--threads", "1", "--whole-databases", options.whole_databases]
    return Server(*flags, binary=options.rondache, start_new_session=True)


def run_unit(name, unit, skipped, log):
    """Runs a unit against a new server, in a copy of the suite."""
    with contextlib.ExitStack() as stack:
        tls_port = stack.enter_context(reserved_port()) if unit == "tls" else None
        server = stack.enter_context(start_server(name, tls_port)).wait_until_ready()

        shutil.copytree(options.source / "tests", server.folder / "tests")
        if unit in OPENED:
            file = server.folder / f"tests/unit/{unit}.tcl"
            file.write_text(re.sub(r'(?m)^(start_server \{tags \{"\w+) external:skip', r"\1", file.read_text()))

        suite = ["tclsh", "tests/test_helper.tcl", "--host", "127.0.0.1", "--port", tls_port or server.port]
        suite += ["--baseport", next(SUITE_PORTS)]
        suite += ["--durable", "--tags", TAGS, "--timeout", SILENCE_MAX_S, "--single", f"unit/{unit}"]
        suite += ["--tls"] * (unit == "tls") + [word for test in skipped for word in ("--skiptest", test)]

        env = os.environ | {"TERM": "dumb", "VALKEY_BIN_DIR": str(options.valkey.parent)}
        with Process(*suite, log=log, cwd=server.folder, env=env, start_new_session=True) as process:
            process.wait(RUN_TIMEOUT_S)


def read_log(log):
    """Returns the tests that passed, and those that failed or hung."""
    text = log.read_text(errors="replace")
    # If an assertion fails in a `start_server` inside a test, the suite prints an error, and then "ok" all the same.
    text = re.sub(r"(?m)^\[err\]: .*\nassertion:.*\n(?:(?!\[).*\n)*\[ok\]: .*", "", text)

    failed = re.findall(r"(?m)^\[err\]: (.*) in tests/unit/\S+$", text) + re.findall(r"\(IN PROGRESS\) (.*)", text)
    return Counter(re.findall(r"(?m)^\[ok\]: (.*) \(\d+ ms\)$", text)), failed


def compare(unit):
    """Returns the tests that Valkey passes, and those of them that the node does not."""
    stem = options.logs / unit.replace("/", "-")
    log = stem.with_suffix(".valkey")
    if not log.exists():
        run_unit("valkey", unit, [], log)

    if missing := re.search(r"can't find package (\w+)", log.read_text(errors="replace")):
        log.unlink()
        sys.exit(f"{unit}: install Tcl's package {missing[1]}")

    wanted = read_log(log)[0]
    passed = Counter()
    skipped = set()
    # A failed test can leave a state that fails later ones. So the unit runs again without its explained failures.
    for run in range(RUNS_MAX if wanted else 0):
        log = stem.with_suffix(f".rondache{run}")
        run_unit("rondache", unit, sorted(skipped), log)
        passed_now, failed = read_log(log)
        passed |= passed_now

        explained = {test for test in failed if reason_of(test) or test not in wanted}
        explained |= {test for test in wanted - passed if reason_of(test) in set(map(reason_of, failed)) - {None}}
        if explained <= skipped or all(map(reason_of, wanted - passed)):
            break
        skipped |= explained

    print(f"{unit}: {(wanted & passed).total()} of {wanted.total()}", file=sys.stderr)
    return wanted, wanted - passed


def report(results):
    """Prints Markdown. Returns whether all differences are explained."""
    version = re.search(r'VALKEY_VERSION "(.*)"', (options.source / "src/version.h").read_text())[1]
    print(f"The suite is that of Valkey {version}, commit `{options.commit}`.\n")

    print("| unit | Valkey passes | Rondache passes of these |\n|---|---|---|")
    totals = Counter()
    by_reason = defaultdict(list)
    for unit, (wanted, missed) in results.items():
        if wanted:
            print(f"| {unit} | {wanted.total()} | {wanted.total() - missed.total()} |")
        totals.update(wanted=wanted.total(), missed=missed.total())
        for test, count in missed.items():
            by_reason[reason_of(test)].append(f"- {unit}: `{test}`" + f" ({count} times)" * (count > 1))
    print(f"| **all** | **{totals['wanted']}** | **{totals['wanted'] - totals['missed']}** |")

    for reason in filter(by_reason.get, [*DIFFERENCES, None]):
        print(f"\n**{reason or 'Not explained'}.**\n", *by_reason[reason], sep="\n")
    return None not in by_reason


def absolute(path):
    return Path(path).absolute()


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("units", nargs="*", help="such as type/list; default: all")
parser.add_argument("--source", type=absolute, required=True, help="Valkey's sources, after utils/gen-test-certs.sh")
parser.add_argument("--commit", help="their commit, if they are no checkout")
parser.add_argument("--valkey", type=absolute, required=True, help="valkey-server; the unit tls needs one with TLS")
parser.add_argument("--rondache", type=absolute, default="target/release/rondache")
parser.add_argument("--whole-databases", default="8-15", help="the suite uses database 9")
parser.add_argument("--logs", type=absolute, default="target/valkey-suite", help="Valkey's logs are used again")
parser.add_argument("--jobs", type=int, default=2)
options = parser.parse_args()

git = ["git", "-C", options.source, "rev-parse", "--short", "HEAD"]
options.commit = options.commit or subprocess.check_output(git, text=True).strip()
options.logs.mkdir(parents=True, exist_ok=True)

root = options.source / "tests/unit"
found = {str(file.relative_to(root).with_suffix("")) for file in [*root.glob("*.tcl"), *root.glob("type/*.tcl")]}
units = options.units or sorted(found - LEFT_OUT)

with ThreadPoolExecutor(options.jobs) as pool:
    sys.exit(not report(dict(zip(units, pool.map(compare, units)))))
