"""cashews with tags. A tag is a set of keys with a TTL. If it ends before a page, that page cannot be invalidated."""

import asyncio

from cashews import cache
from redis import Redis

from support import URL

PAGES = range(60)
server = Redis.from_url(URL)
loaded = []


@cache(ttl="1h", key="page:{number}", tags=["section:{section}"])
async def page(number, section):
    loaded.append(number)
    # Pages lie on both sides of 512 bytes, from which any value gets jitter.
    return section.ljust(30 * number)


async def request_all():
    """Returns the pages that the cache did not have."""
    loaded.clear()
    for number in PAGES:
        section = "odd" if number % 2 else "even"
        assert await page(number, section) == section.ljust(30 * number)

        # The tag is read first, so the time between the two reads cannot fail the comparison.
        tag_ms = server.pttl(f"_tag:section:{section}")
        page_ms = server.pttl(f"page:{number}")
        assert tag_ms >= page_ms > 0, f"page {number} lives for {page_ms} ms, its tag for {tag_ms} ms"
    return loaded


async def main():
    cache.setup(URL)
    assert await request_all() == list(PAGES), loaded
    assert await request_all() == [], loaded

    await cache.delete_tags("section:odd")
    assert await request_all() == list(PAGES[1::2]), loaded
    await cache.close()


asyncio.run(main())
