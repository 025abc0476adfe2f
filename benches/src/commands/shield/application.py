"""An application that knows nothing of the shield, with redis-py and psycopg.

application.rs describes its input and its output.
"""

import json
import os
import random
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import psycopg
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

plan = json.loads(sys.argv[1])
size = plan["origin_connections"]
idle = [psycopg.connect(autocommit=True, cursor_factory=psycopg.RawCursor) for _ in range(size)]
pool = ThreadPoolExecutor(size)
counts = Counter()
lock = threading.Lock()
writing = threading.Event()


def count(**more):
    with lock:
        counts.update(more)
        counts["queue"] = max(counts["queue"], counts["loading"])


def query(statement, row):
    def run():
        connection = idle.pop()
        version = connection.execute(statement, [row]).fetchone()[0]
        idle.append(connection)
        return version

    return pool.submit(run).result()


def read(cache, _number):
    row = random.randrange(plan["keys"])
    began = time.monotonic()
    if cache.get(f"page:{row}") is not None:
        return count(hits=1, held=int(time.monotonic() - began > plan["held_ms"] / 1000))

    count(loads=1, loading=1)
    version = query(plan["select"], row)
    count(loading=-1)
    cache.set(f"page:{row}", version, ex=plan["ttl_s"])


def write(cache, number):
    count(writers=-1)
    writing.wait()
    count(writers=1)

    row = random.randrange(number, plan["keys"], plan["writers"])
    version = query(plan["update"], row)
    if random.random() < 0.3:
        cache.set(f"page:{row}", version, ex=plan["ttl_s"])
    else:
        cache.delete(f"page:{row}")

    count(writes=1)


def repeat(interval_s, request, cache, number):
    due = time.monotonic() + random.random() * interval_s
    while True:
        time.sleep(max(0, due - time.monotonic()))
        try:
            request(cache, number)
        except redis.RedisError:
            count(errors=1)
        due = max(due + interval_s, time.monotonic())


def start(threads, connections, interval_ms, request):
    ports = [plan["ports"][number % len(plan["ports"])] for number in range(connections)]
    caches = [redis.Redis("127.0.0.1", port, retry=Retry(NoBackoff(), 0), max_connections=threads) for port in ports]
    for cache in caches:
        cache.ping()

    for number in range(threads):
        arguments = (interval_ms / 1000, request, caches[number % connections], number)
        threading.Thread(target=repeat, args=arguments, daemon=True).start()


count(writers=plan["writers"])
start(plan["readers"], plan["connections"], plan["read_interval_ms"], read)
start(plan["writers"], plan["writers"], plan["write_interval_ms"], write)

for line in sys.stdin:
    if line.strip() == "write":
        writing.set()
    else:
        writing.clear()

    with lock:
        print(json.dumps(counts), flush=True)
        counts = Counter(loading=counts["loading"], queue=counts["loading"], writers=counts["writers"])

os._exit(0)
