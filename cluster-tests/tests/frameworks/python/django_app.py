"""Django's own cache, and django-redis."""

from django.conf import settings
from django.core.cache import caches

from support import URL

BACKENDS = {"default": "django.core.cache.backends.redis.RedisCache", "django-redis": "django_redis.cache.RedisCache"}
settings.configure(CACHES={name: {"BACKEND": backend, "LOCATION": URL} for name, backend in BACKENDS.items()})
PAGES = {f"page:{number}": number for number in range(20)}

for cache in caches.all():
    cache.set_many(PAGES, timeout=600)
    assert cache.get_many(PAGES) == PAGES

    assert cache.get_or_set("visits", lambda: 5) == 5
    assert cache.incr("visits") == 6 and cache.touch("visits", 600)
    assert cache.add("once", 1) and not cache.add("once", 2)
    assert cache.incr_version("once") == 2 and cache.get("once", version=2) == 1

    cache.delete_many(PAGES)
    assert cache.get_many(PAGES) == {}
    cache.clear()
    assert cache.get("visits") is None

cache = caches["django-redis"]
cache.set_many(PAGES)
assert sorted(cache.keys("page:*")) == sorted(PAGES)
assert cache.delete_pattern("page:*") == len(PAGES) and cache.get_many(PAGES) == {}

with cache.lock("lock"):
    assert not cache.lock("lock").acquire(blocking=False)
