"""Tags for any cache key. Copy this file into your project."""

import hashlib
import secrets


def stamp(call, tag, ttl):
    """The random value of the key `tag:…`, which lasts until that key is deleted."""
    key = f"tag:{tag}"
    for options in [], ["LEASE", 0], ["LEASE", 0]:
        value, token, left_ms = call("FETCH", key, "WAIT", 0, *options)
        if value and token and options:
            call("RELEASE", key, token)  # Another client has just made it.
            return value
        if token and call("FILL", key, token, new := secrets.token_hex(8).encode(), "EX", 2 * ttl):
            return new
        if value and not token:
            if left_ms < 1000 * ttl:
                call("EXPIRE", key, 2 * ttl, "GT")
            return value

    # Nobody will find a value that is stored under this one.
    return secrets.token_bytes(8)


def version(call, tags, ttl):
    """A text that changes when one of the tags is invalidated. Get it before you query, and put it into your key."""
    return hashlib.sha256(b" ".join(stamp(call, tag, ttl) for tag in tags)).hexdigest()[:16]
