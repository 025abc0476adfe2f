import asyncio
import time


async def remember(redis, key, ttl_seconds, load):
    """Returns the cached value of a key. If a new one is needed, one caller of all processes calls `load`.
    `redis` is a client of redis.asyncio. `load` returns bytes, or None if there is no such value."""
    give_up_at = time.monotonic() + 30
    pause = 0.005
    has_waited = False
    while True:  # WAIT 0: a wait in the node would occupy a connection of the pool.
        old, token, ms = await redis.execute_command("FETCH", key, "WAIT", 0)
        if token is not None:
            break
        if old is not None or ms > 0:  # With `ms` but without a value, the origin is known to have none.
            return old
        if time.monotonic() > give_up_at:
            return await load()
        await asyncio.sleep(pause := min(2 * pause, 0.2))
        has_waited = True

    # Other callers wait for this load, so it goes on if its own caller is cancelled.
    return await asyncio.shield(load_and_fill(redis, key, ttl_seconds, load, token, has_waited))


async def load_and_fill(redis, key, ttl_seconds, load, token, has_waited):
    try:
        value = await load()
    except Exception:
        old, new_token, _ = await redis.execute_command("FETCH", key, "WAIT", 0)  # The key may have been deleted.
        if old is not None:  # The token is kept, so the origin is asked again only after LEASE.
            return old
        # After a second load in vain all callers may load, so that they do not fail one after the other.
        await redis.execute_command("RELEASE", key, new_token or token, *(["FAILED"] if has_waited else []))
        raise
    if value is None:
        await redis.execute_command("RELEASE", key, token, "ABSENT", 5)
    else:
        await redis.execute_command("FILL", key, token, value, "EX", ttl_seconds)
    return value
