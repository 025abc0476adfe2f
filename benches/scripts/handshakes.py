#!/usr/bin/env python3
"""Prints a server's CPU time for one connection with a full handshake of TLS 1.3 and one PING, beside Valkey's.

The client chooses the key exchange. If the machine's openssl.cnf prefers P-384 to X25519, that takes most of the time.
"""

import argparse
import contextlib
import socket
import ssl
import statistics
import tempfile
from pathlib import Path

from pykit import Node, Valkey, cpu_seconds, make_certificate, node_binary, request, reserved_port

ROUNDS = 9
CONNECTIONS = 200


def connection_us(server, port, context):
    began = cpu_seconds(server.process.pid)
    for _ in range(CONNECTIONS):
        with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 30)) as connection:
            connection.sendall(request("PING"))
            assert connection.recv(100) == b"+PONG\r\n"

    return (cpu_seconds(server.process.pid) - began) / CONNECTIONS * 1e6


def main(stack):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="*", default=[node_binary()], help="the builds of Rondache")
    parser.add_argument("--valkey", default="valkey-server", help="a build with TLS")
    args = parser.parse_args()

    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    make_certificate(folder / "key", folder / "certificate")
    flags = ["--tls-key-file", folder / "key", "--tls-cert-file", folder / "certificate", "--tls-auth-clients", "no"]

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE

    servers = {}
    for kind, binary in [(Valkey, args.valkey), *((Node, binary) for binary in args.binaries)]:
        port = stack.enter_context(reserved_port())
        server = stack.enter_context(kind("--tls-port", port, *flags, binary=binary))
        servers[binary] = (server.wait_until_ready(), port)

    rounds = [{binary: connection_us(*server, context) for binary, server in servers.items()} for _ in range(ROUNDS)]
    for binary in servers:
        us = statistics.median(times[binary] for times in rounds)
        ratio = statistics.median(times[binary] / times[args.valkey] for times in rounds)
        print(f"{us:6.0f} µs  {ratio:.2f}  {binary}")


if __name__ == "__main__":
    with contextlib.ExitStack() as stack:
        main(stack)
