#!/usr/bin/env python3
"""Measures every figure of docs/benchmarks.md, and rewrites that page's tables and its chart.

Build first: cargo build --profile dist --workspace. A measurement that fails is named on the page and at the end, and
the others go on. With --quick or --only, the page and the chart go to target/figures instead of docs.
"""
import argparse
import collections
import contextlib
import csv
import os
import pathlib
import platform
import random
import re
import shutil
import signal
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
REDIS_LIKE = ["Rondache", "Valkey", "Redis"]
SERVERS = [*REDIS_LIKE, "memcached"]
CONNECTIONS = 50
TOOL_TIMEOUT_S = 240
HEADS = {
    "time": ["µs per request", *SERVERS, "ratio"],
    "memory": ["bytes per key", *SERVERS, "ratio"],
    "commands": ["µs per request", *REDIS_LIKE, "ratio", "spread"],
    "throughput": ["requests a second", *REDIS_LIKE, "ratio"],
    "latency": ["median / p99, µs", *REDIS_LIKE],
    "hits": ["trace", "`maxmemory`, MiB", "Rondache", "Valkey `allkeys-lru`", "Valkey `allkeys-lfu`"],
    "pairs": ["µs per request", "the client's node", "the other node", "both"],
    "faults": ["event", "slowest command, ms", "errors", "wrong reads", "older keys lost", "acknowledged changes lost"],
    "changes": ["event", "duration, s", "p99 before, ms", "p99 meanwhile, ms", "errors", "keys lost"],
}
# The title of each panel of the chart, and its table, row and unit.
PANELS = {
    "Processor time of a GET of 64 B": ("time", "GET, 64 B", "µs"),
    "… in a pipeline of 16": ("time", "GET, 64 B, 16 deep", "µs"),
    "Processor time of a SET of 64 B in a pipeline of 16": ("time", "SET, 64 B, 16 deep", "µs"),
    "Processor time of a SET of 100 KB": ("time", "SET, 100 KB", "µs"),
    "Memory for a key with a value of 64 B": ("memory", "64 B", "B"),
}


def arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    built = {name: str(ROOT / "target/dist" / name) for name in ("rondache", "rondache-bench", "measure")}
    for name in *built, "valkey-server", "redis-server", "memcached":
        parser.add_argument(f"--{name}", type=program, default=built.get(name, name), metavar="PATH", help="default: %(default)s")
    parser.add_argument("--traces", metavar="FOLDER", help="traces of Caffeine's simulator, for the hit ratios")
    parser.add_argument("--quick", action="store_true", help="one small round, to try the command: its figures mean nothing")
    parser.add_argument("--only", default="", metavar="TEXT", help="only the measurements whose title contains this")
    return parser.parse_args()


def program(name):
    if not (path := shutil.which(name)):
        raise argparse.ArgumentTypeError(f"{name} is no program")
    return os.path.abspath(path)


@contextlib.contextmanager
def started(command, **options):
    """Runs a command in a group and a folder of its own, so that it leaves neither servers nor files behind."""
    with tempfile.TemporaryDirectory() as folder, subprocess.Popen(map(str, command), cwd=folder, start_new_session=True, **options) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def output(*command):
    # The servers run in the temporary folder, and would load a dump.rdb that another program has left there.
    with tempfile.TemporaryDirectory() as folder:
        environment = {**os.environ, "TEST_NODE_BINARY": ARGS.rondache, "TMPDIR": folder}
        with started(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment) as process:
            text, errors = process.communicate(timeout=TOOL_TIMEOUT_S)
    if process.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))} ended with {process.returncode}:\n{text}{errors}")
    return text


def bench(*words):
    rows = list(csv.DictReader(output(ARGS.rondache_bench, *words, "--rondache", ARGS.rondache, "--output", "csv").splitlines()))
    # An error reply costs less than the command would.
    if failed := [row for row in rows if row.get("errors", "") not in ("", "0", "none")]:
        raise RuntimeError(f"a server replied with errors: {failed}")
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


# rondache-bench speaks only RESP. So all four servers get their load from this client where memcached is among them.
class Server:
    def __init__(self, name, stack, core):
        with socket.create_server(("127.0.0.1", 0)) as free:
            address = host, port = free.getsockname()
        redis = ["--bind", host, "--port", port, "--save", ""]
        other_ports = [word for kind in ("redirect", "admin", "bus") for word in (f"--{kind}-listen", f"{host}:0")]
        command = {
            "Rondache": [ARGS.rondache, "--listen", f"{host}:{port}", "--threads", 1, *other_ports],
            "Valkey": [ARGS.valkey_server, *redis],
            "Redis": [ARGS.redis_server, *redis],
            "memcached": [ARGS.memcached, "-l", host, "-p", port, "-t", 1, "-m", 4096, "-u", "nobody"],
        }[name]
        process = stack.enter_context(started(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, preexec_fn=lambda: os.sched_setaffinity(0, {core})))
        self.name, self.proc = name, pathlib.Path(f"/proc/{process.pid}")
        for _ in range(1000):
            with contextlib.suppress(OSError), socket.create_connection(address):
                break
            time.sleep(0.01)
        self.links = [stack.enter_context(socket.create_connection(address)) for _ in range(CONNECTIONS)]
        for link in self.links:
            link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # Python's own timeout would add a system call to each request.
            for option in socket.SO_RCVTIMEO, socket.SO_SNDTIMEO:
                link.setsockopt(socket.SOL_SOCKET, option, struct.pack("ll", 20, 0))

    def seconds(self):
        return sum(int(task.read_text().split()[0]) for task in self.proc.glob("task/*/schedstat")) / 1e9

    def resident_bytes(self):
        return int(re.search(r"VmRSS:\s*(\d+)", (self.proc / "status").read_text())[1]) * 1024

    def dialogue(self, command, value, depth, ttl):
        """Returns a batch of requests, with places for the keys' numbers, and its replies."""
        key, size = b"key:%012d", len(value)
        if self.name == "memcached" and command == "GET":
            # Its clients ask for several keys in one request. A pipeline of single gets would cost it several times as much.
            return b"get%b\r\n" % (b" %b" % key * depth), b"VALUE %b 0 %d\r\n%b\r\n" % (key % 0, size, value) * depth + b"END\r\n"
        if self.name == "memcached":
            return b"set %b 0 %d %d\r\n%b\r\n" % (key, ttl, size, value) * depth, b"STORED\r\n" * depth
        if command == "GET":
            return b"*2\r\n$3\r\nGET\r\n$16\r\n%b\r\n" % key * depth, b"$%d\r\n%b\r\n" % (size, value) * depth
        expiry = b"$2\r\nEX\r\n$%d\r\n%d\r\n" % (len(str(ttl)), ttl) if ttl else b""
        return b"*%d\r\n$3\r\nSET\r\n$16\r\n%b\r\n$%d\r\n%b\r\n%b" % (5 if ttl else 3, key, size, value, expiry) * depth, b"+OK\r\n" * depth

    def load(self, command, keys, value, depth, ttl=0, connections=CONNECTIONS):
        """Sends a batch on every connection, and then reads all replies. Returns the server's µs per request."""
        batch, expected = self.dialogue(command, value, depth, ttl)
        length, end = len(expected), expected[-32:]
        batches = [batch % tuple(keys[at : at + depth]) for at in range(0, len(keys) - depth + 1, depth)]
        before = self.seconds()
        for at in range(0, len(batches), connections):
            wave = list(zip(self.links, batches[at : at + connections]))
            for link, each in wave:
                link.sendall(each)
            for link, _ in wave:
                replies = link.recv(length, socket.MSG_WAITALL)
                if len(replies) != length or not replies.endswith(end):
                    raise RuntimeError(f"{self.name} replied to {command} with {replies[:80]}")
        return (self.seconds() - before) / (len(batches) * depth) * 1e6


def strings(size, keys, requests_by_depth, ttl=0):
    keys, value, cores = scaled(keys), os.urandom(size // 2).hex().encode(), sorted(os.sched_getaffinity(0))
    with contextlib.ExitStack() as stack:
        servers = [Server(name, stack, cores[0]) for name in SERVERS]
        os.sched_setaffinity(0, {cores[1]})
        stack.callback(os.sched_setaffinity, 0, cores)

        def resident():
            # No event says that a server has resized its tables and returned its free pages.
            time.sleep(0.1 if ARGS.quick else 1.5)
            return [server.resident_bytes() for server in servers]

        empty = resident()
        for server in servers:
            server.load("SET", range(keys), value, 100 if size <= 1000 else 1, ttl, connections=1)
        grown = [(full - before) / keys for full, before in zip(resident(), empty)]
        yield "memory", [label("", size, 1)[2:] + (" with a TTL" if ttl else ""), *with_ratio(grown)]
        for depth, requests in requests_by_depth.items():
            for command in "GET", "SET":
                times = {server: [] for server in servers}
                # The speed of a virtual machine changes within a second, so the rounds are shorter than that.
                for _ in range(rounds(51)):
                    chosen = random.choices(range(keys), k=scaled(requests))
                    for server in random.sample(servers, len(servers)):
                        times[server].append(server.load(command, chosen, value, depth))
                yield "time", [label(command, size, depth), *with_ratio([statistics.median(each) for each in times.values()])]


def compare(cells, size, keys, requests, connections=CONNECTIONS):
    peers = ["--no-path", "--server", f"valkey={ARGS.valkey_server}", "--server", f"redis={ARGS.redis_server}"]
    data = ["--value-size", size, "--keys", scaled(keys), "--requests", scaled(requests), "--connections", connections]
    rows = bench("compare", *peers, *data, "--cells", cells, "--rounds", rounds(5))
    for cell in cells.split(","):
        found = [next(row for row in rows if (row["cell"], row["server"]) == (cell, name.lower())) for name in REDIS_LIKE]
        column = lambda name: [float(row[name]) for row in found]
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
            yield "latency", [title, *(f"{p50:,.0f} / {p99:,.0f}" for p50, p99 in zip(column("p50 µs"), column("p99 µs")))]


def hits():
    only = ["--only", min(pathlib.Path(ARGS.traces).glob("*z"), key=os.path.getsize).name] if ARGS.quick else []
    rows = bench("hitratio", "--no-path", "--server", f"valkey={ARGS.valkey_server}", "--traces", os.path.abspath(ARGS.traces), "--shares", 10, "--window", 64, *only)
    for trace, limit in {row["trace"]: row["maxmemory MiB"] for row in rows}.items():
        by_policy = {row["policy"]: row["hit %"] for row in rows if row["trace"] == trace}
        yield "hits", [trace.split(".")[0], limit, *(f"{by_policy[policy]} %" for policy in ("default", "allkeys-lru", "allkeys-lfu"))]


def pairs(case, titles):
    rows = bench("pairs", case, "--valkey", ARGS.valkey_server, "--keys", scaled(200_000), "--requests", scaled(300_000), "--rounds", rounds(5))
    for title, row in zip(titles, rows, strict=True):
        yield "pairs", [title, *(float(row[f"CPU ns {part}"]) / 1000 for part in ("front", "behind", "together"))]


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
    counts = [total(f"^{name}", "\n".join(reports)) for name in HEADS["faults"][2:]]
    yield "faults", [title, " / ".join(f"{each:,.0f}" for each in slowest), *counts]


def change(title, scenario):
    report = output(ARGS.measure, scenario, "--keys", scaled(100_000), "--rate", scaled(10_000))
    p99 = [milliseconds(f"^{window} .* p99", report) for window in ("before", "during")]
    yield "changes", [title, milliseconds("^took", report) / 1000, *p99, total(", errors", report), total("^keys lost", report)]


def plan():
    """Each measurement by its title. It runs when its rows are read."""
    return {
        "four servers, 64 B": strings(64, 1_000_000, {1: 3000, 16: 24_000}),
        "four servers, 64 B with a TTL": strings(64, 1_000_000, {}, ttl=100_000),
        "four servers, 1 KB": strings(1000, 200_000, {1: 2000, 16: 8000}),
        "four servers, 100 KB": strings(100_000, 2000, {1: 300}),
        "one connection": compare("get:1", 64, 100_000, 10_000, connections=1),
        "small values": compare("get:1,set:1", 64, 1_000_000, 40_000),
        "small values in pipelines": compare("get:16,set:16", 64, 1_000_000, 300_000),
        "large values": compare("get:1,set:1,get:16,set:16", 100_000, 2000, 4000),
        "huge values": compare("get:1,set:1", 1_000_000, 200, 400, connections=10),
        "other commands": compare("mget10:16,hset:16,lpush:16,zadd:16,xadd:16,limiter:16", 64, 100_000, 40_000),
        **({"hit ratios": hits()} if ARGS.traces else {}),
        "replication": pairs("replicate", ["SET with one replica", "the same, Valkey with its replica"]),
        "remote requests": pairs("encrypt", ["GET of another node's key, encrypted link", "the same without encryption"]),
        "kill": fault("`kill -9`", "kill"),
        "kill with write-acks": fault("`kill -9`, with `write-acks 1`", "kill", "--write-acks", 1),
        "freeze": fault("SIGSTOP", "freeze"),
        "join": change("A fourth node joins", "join"),
        "leave": change("One of four nodes leaves on SIGTERM", "leave"),
    }


def describe_run():
    """Refuses a peer without jemalloc: its memory and its speed are not those of the builds that people run."""
    versions = [output(ARGS.rondache, "--version").strip().capitalize()]
    versions[0] += " at commit " + output("git", "-C", ROOT, "rev-parse", "--short", "HEAD").strip()
    if output("git", "-C", ROOT, "status", "--porcelain", "--untracked-files=no", "--", ":!docs"):
        versions[0] += " with changes"
    for name, path in ("Valkey", ARGS.valkey_server), ("Redis", ARGS.redis_server):
        if not (found := re.search(r"v=(\S+) .*malloc=jemalloc-(\S+)", output(path, "--version"))):
            sys.exit(f"{path} is not built with jemalloc")
        versions.append(f"{name} {found[1]} with jemalloc {found[2]}")
    versions.append(output(ARGS.memcached, "--version").strip())
    processor = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    machine = f"{len(os.sched_getaffinity(0))} cores of {processor[1] if processor else platform.machine()}"
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    kernel = re.match(r"\d+\.\d+", platform.release())[0]
    return f"- Servers: {', '.join(versions)}.\n- Machine: {machine}, {memory_gib:.0f} GiB, Linux {kernel}.\n- Date: {time.strftime('%Y-%m-%d')}."


def shown(cell):
    return cell if isinstance(cell, str) else f"{cell:,.0f}" if isinstance(cell, int) or cell >= 100 else f"{cell:.1f}" if cell >= 10 else f"{cell:.2f}"


def markdown(head, rows):
    lines = ["| " + " | ".join(map(shown, row)) + " |" for row in [head, *rows]]
    return "\n".join([lines[0], "|---" + "|--:" * (len(head) - 1) + "|", *lines[1:]]) if rows else "Not measured in this run."


def chart(tables):
    y, shapes = 0, []
    for title, (table, name, unit) in PANELS.items():
        for figures in (row[1:-1] for row in tables[table] if row[0] == name):
            y += 30
            shapes.append(f'<text x="16" y="{y}" font-weight="bold">{title}</text>')
            for server, figure in zip(SERVERS, figures):
                y, width = y + 20, round(440 * figure / max(figures))
                shapes += [
                    f'<text x="16" y="{y}">{server}</text>',
                    f'<rect x="110" y="{y - 12}" width="{width}" height="15" fill="{"#0072b2" if server == "Rondache" else "#afb8c1"}"/>',
                    f'<text x="{118 + width}" y="{y}">{shown(figure)} {unit}</text>',
                ]
    size = f'width="640" height="{y + 20}"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    return "\n".join([start, f'<rect {size} fill="#fff"/>', *shapes, "</svg>\n"])


def publish(folder, run, tables, missing):
    """Replaces every table, also those without figures, so that nothing stays of an earlier run."""
    blocks = {name: markdown(head, tables[name]) for name, head in HEADS.items()}
    blocks["run"] = run + (f"\n- **Missing from this run**: {'; '.join(missing)}." if missing else "")
    page = (ROOT / "docs/benchmarks.md").read_text()
    for name, block in blocks.items():
        page, found = re.subn(f"(<!-- {name} -->\n).*?(<!-- end -->)", lambda marks: f"{marks[1]}\n{block}\n\n{marks[2]}", page, flags=re.S)
        assert found == 1, f"docs/benchmarks.md needs one marker <!-- {name} -->"
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "benchmarks.md").write_text(page)
    (folder / "against-others.svg").write_text(chart(tables))


def main():
    if len(os.sched_getaffinity(0)) < 2:
        sys.exit("the servers and their load need a core each")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    folder = ROOT / ("target/figures" if ARGS.quick or ARGS.only else "docs")
    run, tables, began = describe_run(), collections.defaultdict(list), time.monotonic()
    measurements = {title: rows for title, rows in plan().items() if ARGS.only in title}
    missing = list(measurements)
    for number, (title, rows) in enumerate(measurements.items(), 1):
        print(f"[{number}/{len(measurements)}, {time.monotonic() - began:.0f} s] {title}", flush=True)
        try:
            for table, row in rows:
                tables[table].append(row)
                print(f"    {table}:", " | ".join(map(shown, row)), flush=True)
            missing.remove(title)
        except Exception as error:
            print(f"FAILED: {title}: {type(error).__name__}: {error}", file=sys.stderr)
        publish(folder, run, tables, missing)
    print(f"wrote {folder / 'benchmarks.md'} and its chart after {time.monotonic() - began:.0f} s")
    if missing:
        sys.exit(f"FAILED: {'; '.join(missing)}")


if __name__ == "__main__":
    ARGS = arguments()
    main()
