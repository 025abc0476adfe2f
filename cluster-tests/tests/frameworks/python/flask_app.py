"""Flask-Caching, and Flask-Limiter with each of its strategies."""

import itertools

from flask import Flask
from flask_caching import Cache
from flask_limiter import Limiter

from support import URL

app = Flask(__name__)
cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": URL})
loads = itertools.count()


@app.get("/")
@cache.cached()
def page():
    return str(next(loads))


@cache.memoize()
def load(_key):
    return next(loads)


assert [app.test_client().get("/").text for _ in range(2)] == ["0", "0"]

assert [load("a"), load("b"), load("a")] == [1, 2, 1]
cache.delete_memoized(load)
assert load("a") == 3

values = {f"key:{number}": number for number in range(20)}
cache.set_many(values)
assert cache.get_dict(*values) == values
assert cache.clear() and app.test_client().get("/").text == "4"

for strategy in "fixed-window", "moving-window", "sliding-window-counter":
    app = Flask(strategy)
    app.add_url_rule("/", "page", lambda: "page")
    limiter = Limiter(lambda: strategy, app=app, default_limits=["3 per day"], storage_uri=URL, strategy=strategy)
    codes = [app.test_client().get("/").status_code for _ in range(5)]
    assert codes == [200, 200, 200, 429, 429], (strategy, codes)
