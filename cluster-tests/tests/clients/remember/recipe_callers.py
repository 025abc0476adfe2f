# Follows docs/shield/recipe.py. Prints the loads and the distinct results of a hundred callers, for each event.
import os

import redis.asyncio


async def check_load_is_not_joined(client, key):
    """A load that is under way serves neither another database, nor a call that comes after a DEL."""

    async def load():
        async with redis.asyncio.Redis(port=int(os.environ["PORT"]), db=1) as other:
            assert await remember(other, key, 300, lambda: asyncio.sleep(0, b"other")) == b"other"

        await client.delete(key)
        results.append(await remember(client, key, 300, lambda: asyncio.sleep(0, b"new")))
        return b"old"

    results = []
    await remember(client, key, 300, load)
    assert results == [b"new"]


async def main():
    client = redis.asyncio.Redis(port=int(os.environ["PORT"]), max_connections=200)

    async def rush(key, value):
        loads = 0

        async def load():
            nonlocal loads
            loads += 1
            await asyncio.sleep(0.1)
            if value == b"down":
                raise ConnectionError("the origin is down")
            return value

        results = await asyncio.gather(*(remember(client, key, 300, load) for _ in range(100)))
        print(loads, *{(result or b"none").decode() for result in results})

    await check_load_is_not_joined(client, "unruled")
    await rush("page:1", b"a")
    await client.pexpire("page:1", 1)
    while await client.pexpiretime("page:1") > time.time() * 1000:
        pass
    await rush("page:1", b"down")
    await rush("page:2", None)


asyncio.run(main())
