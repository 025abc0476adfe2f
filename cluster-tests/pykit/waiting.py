"""Waits for a condition, with a deadline."""

import time


def wait_for(what, holds, seconds=60, pause=0.02, despite=()):
    """Returns the first true result of `holds`. The exceptions in `despite` count as false."""
    deadline = time.monotonic() + seconds
    last_error = None

    while True:
        try:
            if result := holds():
                return result
        except despite as error:
            last_error = error

        if time.monotonic() > deadline:
            raise AssertionError(f"not within {seconds} s: {what}") from last_error
        time.sleep(pause)
