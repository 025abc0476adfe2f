"""Real values for the benchmarks of memory. Each function returns a list of byte strings.

As a program it prints one kind, with a value on each line: python3 benches/scripts/values.py packages

Needs apt (with its package lists), npm and rustup's documentation. Downloads are kept in target/values.
"""

import json
import pathlib
import subprocess
import sys
import tarfile

from pykit import ROOT

FOLDER = ROOT / "target/values"
PAGE_BYTES_MAX = 256 * 1024


def run(*command):
    FOLDER.mkdir(parents=True, exist_ok=True)
    return subprocess.run(command, cwd=FOLDER, check=True, capture_output=True).stdout


def compact(record):
    return json.dumps(record, separators=(",", ":")).encode()


def packages():
    """Debian's package records, as JSON."""
    records = run("apt-cache", "dumpavail").decode().strip().split("\n\n")

    def fields(record):
        return (line.split(": ", 1) for line in record.replace("\n ", " ").split("\n") if ": " in line)

    return [compact(dict(fields(record))) for record in records]


def vega(name):
    if not list(FOLDER.glob("vega-datasets-*.tgz")):
        run("npm", "pack", "vega-datasets@3")
    with tarfile.open(next(FOLDER.glob("vega-datasets-*.tgz"))) as archive:
        return json.load(archive.extractfile(f"package/data/{name}.json"))


def movies():
    return [compact(movie) for movie in vega("movies")]


def earthquakes():
    return [compact(quake) for quake in vega("earthquakes")["features"]]


def pages(folder):
    """Without the stubs that only redirect."""
    files = sorted(pathlib.Path(folder).rglob("*.html"))
    return [file.read_bytes() for file in files if 1024 <= file.stat().st_size <= PAGE_BYTES_MAX]


def rust_pages():
    return pages(run("rustc", "--print", "sysroot").decode().strip() + "/share/doc/rust/html/std")


def postgres_pages():
    if not (FOLDER / "postgres").exists():
        name = run("apt-cache", "search", "--names-only", "^postgresql-doc-[0-9]+$").split()[0].decode()
        run("apt-get", "download", name)
        run("dpkg", "-x", next(FOLDER.glob("postgresql-doc-*.deb")), "postgres")
    return pages(FOLDER / "postgres")


KINDS = {
    "Debian's packages": packages,
    "movies": movies,
    "earthquakes": earthquakes,
    "Rust's pages": rust_pages,
    "PostgreSQL's manual": postgres_pages,
}

if __name__ == "__main__":
    for value in {kind.__name__: kind for kind in KINDS.values()}[sys.argv[1]]():
        sys.stdout.buffer.write(value.replace(b"\n", b" ") + b"\n")
