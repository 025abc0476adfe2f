import asyncio
import time


async def remember(redis, key, ttl_seconds, load):
    """Returns the cached value of a key. If a new one is needed, one caller of all processes calls `load`.

    `redis` is a client of redis.asyncio. `load` returns bytes, or None if there is no such value.
    """
    give_up_at, pause = time.monotonic() + 30, 0.005
    while time.monotonic() < give_up_at:
        # WAIT 0: a wait in the node would occupy a connection of the pool.
        old, token, ms = await redis.execute_command("FETCH", key, "WAIT", 0)
        if token is not None:
            return await _load_and_fill(redis, key, ttl_seconds, load, old, token)
        if old is not None or ms > 0:  # With `ms` but without a value, the origin is known to have none.
            return old
        await asyncio.sleep(pause)
        pause = min(2 * pause, 0.2)
    return await load()


async def _load_and_fill(redis, key, ttl_seconds, load, old, token):
    try:
        value = await load()
    except Exception:
        if old is not None:  # The token is kept, so the origin is asked again only after LEASE.
            return old
        await redis.execute_command("RELEASE", key, token)
        raise
    if value is not None:
        await redis.execute_command("FILL", key, token, value, "EX", ttl_seconds)
    elif old is not None:
        await redis.delete(key)
    else:
        await redis.execute_command("RELEASE", key, token, "ABSENT", 5)
    return value
