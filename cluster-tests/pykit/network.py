"""Free ports, HTTP, and certificates."""

import contextlib
import http.client
import random
import socket
import urllib.parse

from .processes import run

# The distances from a node's main port to its other ports.
REDIRECT_OFFSET = 1000
ADMIN_OFFSET = 2000
REPLICA_OFFSET = 3000
BUS_OFFSET = 10_000
# With each offset, these ports lie below those of outgoing connections, and beside those of the tests in Rust.
MAIN_PORTS = range(19101, 19500)


@contextlib.contextmanager
def reserved_port():
    """A free TCP port, at whose fixed distances a node finds its other ports free.

    The UDP port of the same number serves as a lock. So no other test takes the port while a server starts or restarts.
    """
    for port in random.sample(MAIN_PORTS, len(MAIN_PORTS)):
        with socket.socket(type=socket.SOCK_DGRAM) as lock:
            try:
                lock.bind(("127.0.0.1", port))
                for offset in 0, REDIRECT_OFFSET, ADMIN_OFFSET, REPLICA_OFFSET, BUS_OFFSET:
                    socket.create_server(("127.0.0.1", port + offset)).close()
            except OSError:
                continue

            yield port
            return

    raise OSError("no port is free")


def fetch(url):
    """The body of a response. Any status but 200 is an `OSError`."""
    url = urllib.parse.urlsplit(url)
    with contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=30)) as connection:
        connection.request("GET", url._replace(scheme="", netloc="").geturl())
        response = connection.getresponse()
        body = response.read().decode()

    if response.status != 200:
        raise OSError(f"{url.geturl()}: {response.status} {body}")
    return body


def make_certificate(key, certificate, days=30):
    """Writes a new key and its self-signed certificate to these files."""
    curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
    run("openssl", "req", "-x509", *curve, "-days", days, "-subj", "/CN=node", "-keyout", key, "-out", certificate)
