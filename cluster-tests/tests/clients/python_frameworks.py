# Python frameworks with their default settings, through any node. Arguments: ports of the nodes.
import sys

from django.conf import settings
from huey import RedisHuey
from limits import parse, storage, strategies

PORTS = [int(port) for port in sys.argv[1:]]
BACKENDS = ["django_redis.cache.RedisCache", "django.core.cache.backends.redis.RedisCache"]
settings.configure(
    CACHES={
        f"{port}:{backend}": {
            "BACKEND": backend,
            "LOCATION": f"redis://127.0.0.1:{port}/0",
            "KEY_PREFIX": f"{port}:{backend}",
        }
        for port in PORTS
        for backend in BACKENDS
    }
    | {"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}}
)

from django.core.cache import caches  # noqa: E402, needs the settings


def use_cache(cache):
    values = {f"page:{number}": number for number in range(20)}
    # One transaction over many slots.
    cache.set_many(values, timeout=60)
    assert cache.get_many(values) == values

    assert cache.get_or_set("visits", lambda: 5) == 5
    assert cache.incr("visits") == 6
    assert cache.add("once", 1, 60) and not cache.add("once", 2, 60)

    cache.delete_many(values)
    assert cache.get_many(values) == {}


def limit_rate(port):
    # These are Lua scripts.
    counts = storage.storage_from_string(f"redis://127.0.0.1:{port}")
    for strategy in strategies.FixedWindowRateLimiter, strategies.MovingWindowRateLimiter:
        limiter = strategy(counts)
        hits = [limiter.hit(parse("3 per hour"), strategy.__name__, str(port)) for _ in range(5)]
        assert hits == [True, True, True, False, False], (strategy, hits)


def run_jobs(port):
    queue = RedisHuey(f"jobs:{port}", port=port)

    @queue.task()
    def add(left, right):
        return left + right

    results = [add(number, 1) for number in range(10)]
    consumer = queue.create_consumer(workers=2)
    consumer.start()
    assert [result.get(blocking=True, timeout=30) for result in results] == list(range(1, 11))
    consumer.stop(graceful=True)


for port in PORTS:
    for backend in BACKENDS:
        use_cache(caches[f"{port}:{backend}"])
    limit_rate(port)
run_jobs(PORTS[-1])
