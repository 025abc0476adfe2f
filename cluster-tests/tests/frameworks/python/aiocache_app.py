"""aiocache: several keys at once, and both of its locks."""

import asyncio

from aiocache import Cache
from aiocache.lock import OptimisticLock, RedLock

from support import URL


async def main():
    cache = Cache.from_url(URL)
    values = {f"page:{number}": number for number in range(20)}
    await cache.multi_set(list(values.items()), ttl=600)
    assert await cache.multi_get(list(values)) == list(values.values())
    assert await cache.increment("visits", 2) == 2

    async with RedLock(cache, "page", lease=60):
        assert await cache.exists("page-lock")
    assert not await cache.exists("page-lock")

    async with OptimisticLock(cache, "page:1") as lock:
        await lock.cas("new")
    assert await cache.get("page:1") == "new"

    await cache.clear(namespace="page")
    assert await cache.multi_get(list(values)) == [None] * len(values)
    await cache.close()


asyncio.run(main())
