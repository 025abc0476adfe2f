"""The locks, counters and renewals of several libraries. It stores no cached value, so no TTL may get jitter."""

import asyncio

import cashews
import limits
from django.core.cache.backends.redis import RedisCache
from redis import Redis

from support import URL

with Redis.from_url(URL).lock("lock", timeout=600) as lock:
    assert lock.extend(600) and lock.reacquire()

for name, strategy in limits.strategies.STRATEGIES.items():
    limiter = strategy(limits.storage.storage_from_string(URL))
    assert [limiter.hit(limits.parse("2/day"), name) for _ in range(3)] == [True, True, False], name

django = RedisCache(URL, {})
assert django.add("lock", "holder", 600) and django.touch("lock", 900)
assert django.add("visits", 0, None) and django.incr("visits") == 1 and django.touch("visits", 600)


@cashews.cache.rate_limit(limit=5, period="1h", ttl="1h")
@cashews.cache.locked(ttl="1h")
async def guarded():
    return True


cashews.cache.setup(URL)
assert asyncio.run(guarded())
