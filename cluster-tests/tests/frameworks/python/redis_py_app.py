"""redis-py: the default pipeline, an optimistic transaction, and Lock."""

from concurrent.futures import ThreadPoolExecutor

import redis

from support import URL

client = redis.Redis.from_url(URL)
pipe = client.pipeline()
for number in range(20):
    pipe.set(f"key:{number}", number).incr(f"key:{number}")
assert pipe.execute()[1::2] == list(range(1, 21))


def count_watched(pipe):
    value = int(pipe.get("watched") or 0)
    pipe.multi()
    pipe.set("watched", value + 1).rpush("history", value)


def count(_):
    client.transaction(count_watched, "watched")
    with client.lock("lock", timeout=60, sleep=0.005) as lock:
        assert lock.extend(10)
        client.set("locked", int(client.get("locked") or 0) + 1)


with ThreadPoolExecutor(3) as threads:
    list(threads.map(count, range(30)))
assert client.mget("watched", "locked") == [b"30", b"30"]
assert sorted(map(int, client.lrange("history", 0, -1))) == list(range(30))
