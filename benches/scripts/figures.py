#!/usr/bin/env python3
"""Measures the figures of docs/benchmarks.md with rondache-bench, and rewrites that page's tables and its chart.

Build first: cargo build --profile dist --workspace. The page has three parts, each of which names its own run. The part
cache-aside needs root, for a CPU quota. A measurement that fails is named on the page and at the end, and the others go
on. With --quick or --only, the page and the chart go to target/figures instead of docs. The full reports always do.
"""

import argparse
import collections
import functools
import json
import os
import pathlib
import platform
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time

import chart
import values
from pykit import ROOT, Process

SCRATCH = ROOT / "target/figures"
REDIS_LIKE = ["Rondache", "Valkey", "Redis"]
CONNECTIONS = 50
TOOL_TIMEOUT_S = 900
WARM_UP_GETS = 600_000
# For each column of a cache-aside table, its name in the report of rondache-bench, and its format.
CACHE_ASIDE_COLUMNS = {
    "hits": ("hit %", "{:.1f} %"),
    "database queries a second": ("misses/s", "{:,}"),
    "keys": ("keys", "{:,}"),
    "resident, MiB": ("RSS MiB", "{:.0f}"),
    "CPU time, µs": ("CPU µs/GET", "{:.0f}"),
    "compactors, cores": ("compactor cores", "{:.2f}"),
    "p50, ms": ("p50 ms", "{:,.2f}"),
    "p99, ms": ("p99 ms", "{:,.2f}"),
    "p99.9, ms": ("p99.9 ms", "{:,.1f}"),
}
# The tables of the part cache-aside, and their titles in the chart.
CACHE_ASIDE_TITLES = {
    "full": "A full node, 10,000 GETs a second",
    "quota": "A full node with half a core, 4,000 GETs a second",
    "filling": "An empty node fills, 30,000 GETs a second",
    "cluster": "Three full nodes with replicas, 4,000 GETs a second",
}
# For each part of the page, the heads of its tables.
HEADS = {
    "cache-aside": {table: ["cache", *CACHE_ASIDE_COLUMNS] for table in CACHE_ASIDE_TITLES},
    "memory": {"memory": ["bytes per key", "Rondache", "Valkey", "ratio"]},
    "commands": {
        "commands": ["µs per request", *REDIS_LIKE, "ratio", "spread"],
        "throughput": ["requests a second", *REDIS_LIKE, "ratio"],
        "latency": ["median / p99, µs", *REDIS_LIKE],
        "hits": ["trace", "`maxmemory`, MiB", "Rondache", "Valkey `allkeys-lru`", "Valkey `allkeys-lfu`"],
        "faults": [
            "event",
            "slowest command, ms",
            "errors",
            "wrong reads",
            "older keys lost",
            "acknowledged changes lost",
        ],
        "changes": ["event", "duration, s", "p99 before, ms", "p99 meanwhile, ms", "errors", "keys lost"],
    },
}
# The programs that each part needs besides Rondache, Valkey and rondache-bench.
PROGRAMS = {"cache-aside": ["nutcracker"], "memory": [], "commands": ["redis-server", "measure"]}


def arguments():
    built = ["rondache", "rondache-bench", "measure"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", action="append", choices=HEADS, help="rewrite only this part; may be repeated")
    parser.add_argument(
        "--profile", default="dist", help="the profile of the build, which the page names; default: dist"
    )
    for name in *built, "valkey-server", "redis-server", "nutcracker":
        parser.add_argument(
            f"--{name}", metavar="PATH", help="default: in target/PROFILE" if name in built else "default: on PATH"
        )
    parser.add_argument("--traces", metavar="FOLDER", help="traces of Caffeine's simulator, for the hit ratios")
    parser.add_argument(
        "--quick", action="store_true", help="one small round, to try the command: its figures mean nothing"
    )
    parser.add_argument("--only", default="", metavar="TEXT", help="only the measurements whose title contains this")

    args = parser.parse_args()
    args.part = args.part or list(HEADS)
    for name in "rondache", "rondache-bench", "valkey-server", *(name for part in args.part for name in PROGRAMS[part]):
        option = name.replace("-", "_")
        wanted = getattr(args, option) or (ROOT / "target" / args.profile / name if name in built else name)
        setattr(args, option, os.path.abspath(shutil.which(wanted) or parser.error(f"{wanted} is no program")))
    return args


def output(*command):
    """Runs a command in a group and a folder of its own, so that it leaves neither servers nor files behind."""
    with tempfile.TemporaryDirectory() as folder:
        # The servers run in TMPDIR, and would load a dump.rdb that another program has left there.
        environment = {**os.environ, "TEST_NODE_BINARY": ARGS.rondache, "TMPDIR": folder}
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        with Process(*command, cwd=folder, env=environment, start_new_session=True, **pipes) as process:
            text, errors = process.communicate(timeout=TOOL_TIMEOUT_S)

    if process.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))} ended with {process.returncode}:\n{text}{errors}")
    return text


def bench_tables(*words):
    """Runs rondache-bench with Rondache and Valkey, and returns the rows of each table by its title."""
    servers = ["--no-path", "--rondache", ARGS.rondache, "--server", f"valkey={ARGS.valkey_server}"]
    tables = json.loads(output(ARGS.rondache_bench, *words, *servers, "--output", "json"))
    with open(SCRATCH / "reports.jsonl", "a") as reports:
        print(json.dumps({"command": list(map(str, words)), **tables}), file=reports)

    # An error reply costs less than the command would.
    if failed := [row for rows in tables.values() for row in rows if row.get("errors") not in (None, 0, "none")]:
        raise RuntimeError(f"a server replied with errors: {failed}")
    return tables


def bench(*words):
    [rows] = bench_tables(*words).values()
    return rows


def scaled(count):
    return max(count // 20, CONNECTIONS) if ARGS.quick else count


def rounds(count):
    return 1 if ARGS.quick else count


def label(command, size, depth):
    size = f"{size // 10**6} MB" if size >= 10**6 else f"{size // 1000} KB" if size >= 1000 else f"{size} B"
    return f"{command}, {size}" + (f", {depth} deep" if depth > 1 else "")


def with_ratio(figures, best=min):
    return [*figures, f"{figures[0] / best(figures[1:]):.2f}"]


@functools.cache
def packages_file():
    path = SCRATCH / "packages.jsonl"
    path.write_bytes(b"\n".join(values.packages()))
    return path


def cache_aside(table, seconds, *options):
    tables = bench_tables(
        "cache-aside",
        "--values",
        packages_file(),
        "--seconds",
        1 if ARGS.quick else seconds,
        "--rounds",
        rounds(2),
        *options,
    )

    for medians in tables["medians"]:
        server = medians["server"]
        name = {"rondache": "Rondache", "valkey": "Valkey", "plain": "`compression no`"}.get(server, server)
        own_rounds = [row for row in tables["rounds"] if row["server"] == server]

        cells = []
        for column, form in CACHE_ASIDE_COLUMNS.values():
            rows = own_rounds if column in ("CPU µs/GET", "p99 ms") else [medians]
            cells.append(" / ".join(form.format(row[column]) for row in rows))

        yield table, [name, *cells]
        yield "chart", [table, name.strip("`"), medians["misses/s"], medians["p99 ms"]]


def memory(title, cell, size, keys):
    rows = bench("compare", "--cells", cell, "--value-size", size, "--keys", scaled(keys), "--rounds", 1)
    yield "memory", [title, *with_ratio([row["RSS"] for row in rows])]


def compare(cells, size, keys, requests, connections=CONNECTIONS):
    peers = ["--server", f"redis={ARGS.redis_server}"]
    data = ["--value-size", size, "--keys", scaled(keys), "--requests", scaled(requests), "--connections", connections]
    rows = bench("compare", *peers, *data, "--cells", cells, "--rounds", rounds(5))

    for cell in cells.split(","):
        found = [
            next(row for row in rows if (row["cell"], row["server"]) == (cell, name.lower())) for name in REDIS_LIKE
        ]

        def column(name):
            return [float(row[name]) for row in found]

        command, depth = cell.split(":")
        if command in ("get", "set"):
            title = label(command.upper(), size, int(depth))
        else:
            names = {"mget10": "MGET of 10", "limiter": "EVALSHA of a rate limiter"}
            title = f"{names.get(command, command.upper())}, {depth} deep"
        if connections != CONNECTIONS:
            title += ", one connection" if connections == 1 else f", {connections} connections"

        times = column("CPU ns/request")
        spread = max((most - least) / each for most, least, each in zip(column("CPU max"), column("CPU min"), times))
        yield "commands", [title, *with_ratio([each / 1000 for each in times]), f"{spread * 100:.0f} %"]
        yield "throughput", [title, *with_ratio(column("requests/s"), max)]
        if depth == "1":
            yield (
                "latency",
                [title, *(f"{p50:,.0f} / {p99:,.0f}" for p50, p99 in zip(column("p50 µs"), column("p99 µs")))],
            )


def hits():
    only = ["--only", min(pathlib.Path(ARGS.traces).glob("*z"), key=os.path.getsize).name] if ARGS.quick else []
    rows = bench("hitratio", "--traces", os.path.abspath(ARGS.traces), "--shares", 10, "--window", 64, *only)
    for trace, limit in {row["trace"]: row["maxmemory MiB"] for row in rows}.items():
        by_policy = {row["policy"]: row["hit %"] for row in rows if row["trace"] == trace}
        yield (
            "hits",
            [
                trace.split(".")[0],
                limit,
                *(f"{by_policy[policy]:.2f} %" for policy in ("default", "allkeys-lru", "allkeys-lfu")),
            ],
        )


def milliseconds(pattern, report):
    number, unit = re.search(pattern + r" +([\d.]+)(ns|µs|ms|s)", report, re.M).groups()
    return float(number) * {"ns": 1e-6, "µs": 1e-3, "ms": 1, "s": 1000}[unit]


def total(pattern, report):
    if not (counts := re.findall(pattern + r" +(\d+)", report, re.M)):
        raise RuntimeError(f"no {pattern} in the report:\n{report}")
    return sum(map(int, counts))


def fault(title, *scenario):
    reports = [output(ARGS.measure, *scenario) for _ in range(rounds(2))]
    slowest = sorted(milliseconds("^slowest command", report) for report in reports)
    counts = [total(f"^{name}", "\n".join(reports)) for name in HEADS["commands"]["faults"][2:]]
    yield "faults", [title, " / ".join(f"{each:,.0f}" for each in slowest), *counts]


def change(title, scenario):
    report = output(ARGS.measure, scenario, "--keys", scaled(100_000), "--rate", scaled(10_000))
    p99 = [milliseconds(f"^{window} .* p99", report) for window in ("before", "during")]
    yield (
        "changes",
        [title, milliseconds("^took", report) / 1000, *p99, total(", errors", report), total("^keys lost", report)],
    )


def plan(part):
    """Each measurement by its title. It runs when its rows are read."""
    if part == "cache-aside":
        full = ["--warm-up", scaled(WARM_UP_GETS)]
        flood = ["--keys", 99_000_000, "--rate", 30_000, "--connections", 2, "--multiplexed"]
        plain = ["--server", f"plain={ARGS.rondache} --compression no"]
        return {
            "an empty node fills": cache_aside("filling", 50, "--maxmemory", "256mb", *flood, *plain),
            "a full node with a quota": cache_aside("quota", 15, *full, "--cpu-quota", 0.5),
            "a full node without a quota": cache_aside("full", 15, *full, "--rate", 10_000),
            "three full nodes": cache_aside(
                "cluster", 15, *full, "--nodes", 3, "--maxmemory", "48mb", "--twemproxy", ARGS.nutcracker
            ),
        }

    if part == "memory":
        return {
            "memory, 64 B": memory("64 B", "memory", 64, 1_000_000),
            "memory, 64 B with a TTL": memory("64 B with a TTL", "memory-ttl", 64, 1_000_000),
            "memory, 1 KB": memory("1 KB", "memory", 1000, 200_000),
        }

    return {
        "one connection": compare("get:1", 64, 100_000, 10_000, connections=1),
        "small values": compare("get:1,set:1", 64, 1_000_000, 40_000),
        "small values in pipelines": compare("get:16,set:16", 64, 1_000_000, 300_000),
        "large values": compare("get:1,set:1,get:16,set:16", 100_000, 2000, 4000),
        "huge values": compare("get:1,set:1", 1_000_000, 200, 400, connections=10),
        "other commands": compare("mget10:16,hset:16,lpush:16,zadd:16,xadd:16,limiter:16", 64, 100_000, 40_000),
        **({"hit ratios": hits()} if ARGS.traces else {}),
        "kill": fault("`kill -9`", "kill"),
        "kill with write-acks": fault("`kill -9`, with `write-acks 1`", "kill", "--write-acks", 1),
        "freeze": fault("SIGSTOP", "freeze"),
        "join": change("A fourth node joins", "join"),
        "leave": change("One of four nodes leaves on SIGTERM", "leave"),
    }


def describe_run(part):
    """Refuses a peer without jemalloc: its memory and its speed are not those of the builds that people run."""
    versions = [output(ARGS.rondache, "--version").strip().capitalize()]
    versions[0] += " at commit " + output("git", "-C", ROOT, "rev-parse", "--short", "HEAD").strip()
    if output("git", "-C", ROOT, "status", "--porcelain", "--untracked-files=no", "--", ":!docs"):
        versions[0] += " with changes"
    versions[0] += f" (a `{ARGS.profile}` build)"

    peers = {"Valkey": ARGS.valkey_server} | ({"Redis": ARGS.redis_server} if part == "commands" else {})
    for name, path in peers.items():
        if not (found := re.search(r"v=(\S+) .*malloc=jemalloc-(\S+)", output(path, "--version"))):
            sys.exit(f"{path} is not built with jemalloc")
        versions.append(f"{name} {found[1]} with jemalloc {found[2]}")
    if part == "cache-aside":
        banner = subprocess.check_output([ARGS.nutcracker, "--version"], stderr=subprocess.STDOUT, text=True)
        versions.append("twemproxy " + re.search(r"nutcracker-(\S+)", banner)[1])

    processor = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    machine = f"{len(os.sched_getaffinity(0))} cores of {processor[1] if processor else platform.machine()}"
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    kernel = re.match(r"\d+\.\d+", platform.release())[0]

    return (
        f"- Servers: {', '.join(versions)}.\n"
        f"- Machine: {machine}, {memory_gib:.0f} GiB, Linux {kernel}.\n"
        f"- Date: {time.strftime('%Y-%m-%d')}."
    )


def shown(cell):
    if isinstance(cell, str):
        return cell
    if isinstance(cell, int) or cell >= 100:
        return f"{cell:,.0f}"
    return f"{cell:.1f}" if cell >= 10 else f"{cell:.2f}"


def markdown(head, rows):
    lines = ["| " + " | ".join(map(shown, row)) + " |" for row in [head, *rows]]
    return (
        "\n".join([lines[0], "|---" + "|--:" * (len(head) - 1) + "|", *lines[1:]])
        if rows
        else "Not measured in this run."
    )


def draw(path, rows):
    shapes = [
        chart.text(130, 28, "Database queries a second", "start", "bold"),
        chart.text(550, 28, "p99 of a GET", "start", "bold"),
    ]
    y = 64

    for table, title in CACHE_ASIDE_TITLES.items():
        if caches := [row[1:] for row in rows if row[0] == table]:
            shapes.append(chart.text(16, y, title, "start", "bold"))
            shapes += chart.bars(130, y + 22, 220, {name: queries for name, queries, _ in caches}, "{:,}")
            shapes += chart.bars(550, y + 22, 210, {name: p99 for name, _, p99 in caches}, "{:,.2f} ms")
            y += 40 + chart.BAR_STEP * len(caches)

    chart.save(path, shapes, height=y - 16)


def publish(folder, part, run, tables, missing):
    """Replaces every table of the part, also those without figures, so that nothing stays of an earlier run."""
    blocks = {name: markdown(head, tables[name]) for name, head in HEADS[part].items()}
    blocks[f"run of {part}"] = run + (f"\n- **Missing from this run**: {'; '.join(missing)}." if missing else "")

    page = (folder / "benchmarks.md").read_text()
    for name, block in blocks.items():
        page, found = re.subn(
            f"(<!-- {name} -->\n).*?(<!-- end -->)",
            lambda marks: f"{marks[1]}\n{block}\n\n{marks[2]}",
            page,
            flags=re.S,
        )
        assert found == 1, f"docs/benchmarks.md needs one marker <!-- {name} -->"
    (folder / "benchmarks.md").write_text(page)

    if part == "cache-aside":
        draw(folder / "cache-aside.svg", tables["chart"])


def measure(folder, part):
    """Rewrites the part after each measurement. Returns the titles of those that have failed."""
    run = describe_run(part)
    tables = collections.defaultdict(list)
    measurements = {title: rows for title, rows in plan(part).items() if ARGS.only in title}
    missing = list(measurements)
    began = time.monotonic()

    for number, (title, rows) in enumerate(measurements.items(), 1):
        print(f"[{number}/{len(measurements)}, {time.monotonic() - began:.0f} s] {title}", flush=True)
        try:
            for table, row in rows:
                if table in HEADS[part]:
                    lines = [row] if tables[table] else [HEADS[part][table], row]
                    print(*(f"    {table}: " + " | ".join(map(shown, line)) for line in lines), sep="\n", flush=True)
                tables[table].append(row)
            missing.remove(title)
        except Exception as error:
            print(f"FAILED: {title}: {type(error).__name__}: {error}", file=sys.stderr)
        publish(folder, part, run, tables, missing)

    return missing


def main():
    if len(os.sched_getaffinity(0)) < 2:
        sys.exit("the servers and their load need a core each")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))

    SCRATCH.mkdir(parents=True, exist_ok=True)
    shutil.copy(ROOT / "docs/benchmarks.md", SCRATCH)
    folder = SCRATCH if ARGS.quick or ARGS.only else ROOT / "docs"

    missing = [title for part in ARGS.part for title in measure(folder, part)]
    print(f"wrote {folder / 'benchmarks.md'}")
    if missing:
        sys.exit(f"FAILED: {'; '.join(missing)}")


if __name__ == "__main__":
    ARGS = arguments()
    main()
