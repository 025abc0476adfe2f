#!/usr/bin/env python3
"""Compares the processor time of a GET over TLS, and of a handshake, with Valkey's. The servers take turns.

Arguments: the node's binary, and a valkey-server with TLS. Needs openssl, taskset and a redis-benchmark with TLS.
"""

import contextlib
import socket
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PORTS = (19111, 19112)
ROUNDS = 5
GETS = 1_000_000
HANDSHAKES = 500
KEYS = {"P-256": "ec -pkeyopt ec_paramgen_curve:P-256", "RSA 2048": "rsa:2048"}
CLIENT = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
CLIENT.check_hostname, CLIENT.verify_mode = False, ssl.CERT_NONE
# Valkey has only this group. A node follows the client, whose preference depends on the machine.
CLIENT.set_ecdh_curve("prime256v1")


def run(line, **more):
    subprocess.run(line.split(), check=True, capture_output=True, **more)


def requests(port, test="get"):
    run(f"taskset -c 1 redis-benchmark --tls --insecure -p {port} -t {test} -P 16 -d 64 -r 100000 -n {GETS}")
    return GETS


def handshakes(port, count=HANDSHAKES):
    for _ in range(count):
        with socket.create_connection(("127.0.0.1", port)) as plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with CLIENT.wrap_socket(plain) as connection:
                connection.sendall(b"PING\r\n")
                assert connection.recv(64) == b"+PONG\r\n"
    return count


def cpu_ns(process):
    return sum(int(file.read_text().split()[0]) for file in Path(f"/proc/{process.pid}/task").glob("*/schedstat"))


def cost_ns(process, port, work):
    before, count = cpu_ns(process), work(port)
    return (cpu_ns(process) - before) / count


def start(stack, binary, port, folder):
    options = f"--bind 127.0.0.1 --port {port + 10} --tls-port {port} --tls-auth-clients no"
    options += " --tls-cert-file crt --tls-key-file key"
    command = ["taskset", "-c", "0", Path(binary).absolute(), *options.split(), "--save", ""]
    process = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT)
    stack.enter_context(process)
    stack.callback(process.kill)
    for _ in range(200):
        with contextlib.suppress(ConnectionError):
            handshakes(port, 1)
            return process, port
        time.sleep(0.05)
    sys.exit(f"{binary} does not start")


def compare(name, servers, work):
    rounds = [[cost_ns(*server, work) for server in servers] for _ in range(ROUNDS)]
    ours, theirs = map(statistics.median, zip(*rounds))
    print(f"{name}: {ours:.0f} ns, Valkey {theirs:.0f} ns, ratio {ours / theirs:.2f}", flush=True)


for kind, key in KEYS.items():
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        run(f"openssl req -x509 -nodes -subj /CN=localhost -keyout key -out crt -newkey {key}", cwd=folder)
        servers = [start(stack, binary, port, folder) for binary, port in zip(sys.argv[1:], PORTS, strict=True)]
        compare(f"handshake, {kind}", servers, handshakes)
        if kind == "P-256":
            for port in PORTS:
                requests(port, "set")
            compare("GET, 16 deep", servers, requests)
