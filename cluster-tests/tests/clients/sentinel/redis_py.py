import contextlib
import sys
import time

import redis

options = dict(password="hush", ssl=True, ssl_ca_certs=sys.argv[1], socket_timeout=5)
# By default the library tries a dead sentinel again for some seconds before it asks the next.
sentinel = redis.Sentinel(
    [("127.0.0.1", int(port)) for port in sys.argv[2:]], sentinel_kwargs=dict(options, retry=None), **options
)
master = sentinel.master_for("mymaster")


def work():
    for _ in range(400):
        with contextlib.suppress(redis.ConnectionError):
            master.incr("python")
            return master.info("server")["tcp_port"]
        time.sleep(0.05)


for _ in sys.stdin:
    print(work(), flush=True)
assert int(sentinel.slave_for("mymaster").get("python")) > 0
