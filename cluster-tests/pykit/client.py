"""A client for RESP2. It never retries, so that every failure is seen."""

import contextlib
import random
import re
import socket


class Refusal(str):
    """An error reply."""


class RefusedError(Exception):
    """An error reply to a strict client."""


def request(*words):
    """The bytes of a command."""
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"".join([b"*%d\r\n" % len(words), *(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)])


class Client(contextlib.AbstractContextManager):
    """One connection: `client("GET", key)` returns the reply.

    An error reply is returned as a `Refusal`, or with `strict` raised as a `RefusedError`. Bulk strings are bytes, or
    with `decode` text.
    """

    def __init__(self, port, *, host="127.0.0.1", db=0, password=None, strict=False, decode=False, timeout_s=120):
        self.is_strict = strict
        self.decodes = decode

        self.socket = socket.create_connection((host, port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")

        if password:
            self("AUTH", password)
        if db:
            self("SELECT", db)

    def __exit__(self, *_):
        self.reader.close()
        self.socket.close()

    def __call__(self, *words):
        return self.all([words])[0]

    def all(self, commands):
        """Sends the commands in one write, and returns their replies."""
        requests = [request(*words) for words in commands]
        self.socket.sendall(b"".join(requests))
        return [self.reply() for _ in requests]

    def reply(self):
        line = self.reader.readline()
        rest = line[1:-2].decode()

        match line[:1]:
            case b"+":
                return rest
            case b":":
                return int(rest)
            case b"$" | b"*" if rest == "-1":
                return None
            case b"$":
                value = self.reader.read(int(rest) + 2)[:-2]
                return value.decode() if self.decodes else value
            case b"*":
                return [self.reply() for _ in range(int(rest))]
            case b"-" if self.is_strict:
                raise RefusedError(rest)
            case b"-":
                return Refusal(rest)
            case b"":
                raise ConnectionError("the node has closed the connection")
            case _:
                raise ValueError(f"not a reply of RESP2: {line[:200]}")

    def info(self, field, *sections):
        """A number in INFO, without its fraction."""
        reply = self("INFO", *sections)
        return int(re.search(rf"\b{field}:(\d+)", reply if self.decodes else reply.decode())[1])

    def fill(self, prefix, thousands, value):
        """Sets thousands of keys `PREFIX:000000:0`, `PREFIX:000000:1` …, each to what `value` makes of a generator."""
        # The requests are encoded only once, so that Python can send gigabytes.
        rng = random.Random(1)
        pieces = b"".join(request("SET", f"{prefix}:######:{at}", value(rng)) for at in range(1000)).split(b"######")

        for thousand in thousands:
            self.socket.sendall((b"%06d" % thousand).join(pieces))
            replies = self.reader.read(5000)
            assert replies == b"+OK\r\n" * 1000, replies.replace(b"+OK\r\n", b"")[:200]
