"""redis-py with TLS and a user.

Arguments: a node's TLS port, the file with its certificate, its redirect port with TLS, and its host.
"""

import sys
import unittest

import redis

raises = unittest.TestCase().assertRaises
options = dict(host=sys.argv[4], ssl=True, ssl_ca_certs=sys.argv[2], username="shop")

for kind, port in ((redis.Redis, sys.argv[1]), (redis.RedisCluster, sys.argv[3])):
    client = kind(port=int(port), password="hush", **options)
    for number in range(20):
        client.set(f"shop:{number}", number)
        assert int(client.get(f"shop:{number}")) == number
    raises(redis.exceptions.NoPermissionError, client.get, "other")

raises(redis.AuthenticationError, redis.Redis(port=int(sys.argv[1]), password="wrong", retry=None, **options).ping)
