import asyncio
import time

calls = {}


async def remember(redis, key, ttl_seconds, load):
    """Returns the cached value of a key. If a new one is needed, one caller of all processes calls `load`.
    `redis` is a client of redis.asyncio. `load` returns bytes, or None if there is no such value."""
    if key not in calls:  # The callers of one process share one call. Otherwise they would fail one after the other.
        calls[key] = asyncio.create_task(fetch_or_load(redis, key, ttl_seconds, load))
        calls[key].add_done_callback(lambda _: calls.pop(key))
    return await asyncio.shield(calls[key])


async def fetch_or_load(redis, key, ttl_seconds, load):
    give_up_at, pause = time.monotonic() + 30, 0.005
    while True:  # WAIT 0: a wait in the node would occupy a connection of the pool.
        old, token, ms = await redis.execute_command("FETCH", key, "WAIT", 0)
        if token is not None:
            break
        if old is not None or ms > 0:  # With `ms` but without a value, the origin is known to have none.
            return old
        if time.monotonic() > give_up_at:
            return await load()
        await asyncio.sleep(pause := min(2 * pause, 0.2))
    try:
        value = await load()
    except Exception:
        if old is not None:  # The token is kept, so the origin is asked again only after LEASE.
            return old
        await redis.execute_command("RELEASE", key, token)
        raise
    if value is None:
        await redis.execute_command("RELEASE", key, token, "ABSENT", 5)
    else:
        await redis.execute_command("FILL", key, token, value, "EX", ttl_seconds)
    return value
