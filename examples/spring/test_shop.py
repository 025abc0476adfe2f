"""Runs the shop on three nodes: one instance in plain mode behind HAProxy, and one in cluster mode.

A JVM takes seconds to start, so all tests share these processes. The last two classes end some of them.
"""

import contextlib
import re
import socket
import sys
import threading
import time
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor

from pykit import Client, Cluster, Process, wait_for
from stage import BUILD, NODE_CONFIG, PATIENCE_S, Instance, PageError, Visitor, count_logins, report, stampede

# A slow machine must not make a node count as dead, end a lease, or fail a command.
NODE_FLAGS = [NODE_CONFIG, "--threads=1", "--suspicion-timeout=4s"]
RULES = ["products:: LEASE 60s", "probes:: LEASE 60s STALE 5m"]
TIMEOUT = "--spring.data.redis.timeout=10s"

# Less than LEASE and the callers' patience, whose ends would begin a load, too.
TAKE_OVER_S = 25
FAILURE = "the origin is down"

cluster = Cluster(*NODE_FLAGS, patience_s=PATIENCE_S)
instances = []


def load_tests(loader, *_):
    return unittest.TestSuite(map(loader.loadTestsFromTestCase, [Shop, Loads, Evictions, Changes, Deaths]))


def setUpModule():
    unittest.enterModuleContext(cluster)
    nodes = cluster.add(3)
    for rule in RULES:
        assert call("SHIELD", "SET", *rule.split()) == "OK"

    seeds = ",".join(f"127.0.0.1:{node.redirect_port}" for node in nodes)
    modes = {
        "plain": [f"--spring.data.redis.port={start_balancer(nodes)}"],
        "cluster": ["--spring.profiles.active=cluster", f"--spring.data.redis.cluster.nodes={seeds}"],
    }
    for name, settings in modes.items():
        instance = Instance(name, TIMEOUT, *settings, folders=["classes", "test-classes"])
        instances.append(cluster.enter_context(instance))

    for instance in instances:
        instance.wait_until_ready()
    wait_until_shop_works()


def start_balancer(nodes):
    """Starts HAProxy, which gives each connection to the first node that is ready. Returns its port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        lines = ["global", "maxconn 100", "listen cache", f"bind fd@{listener.fileno()}", "balance first"]
        lines += ["option redispatch 1", "option httpchk GET /readyz", "timeout connect 5s", "timeout check 10s"]
        lines += [f"server {node.port} 127.0.0.1:{node.port} check port {node.admin_port} inter 500" for node in nodes]
        config = BUILD / "haproxy.cfg"
        config.write_text("\n".join(lines) + "\n")

        cluster.enter_context(Process("haproxy", "-q", "-db", "-f", config, pass_fds=[listener.fileno()]))
        return listener.getsockname()[1]


def call(*words):
    return cluster.nodes[0].client()(*words)


def count_fetches():
    stats = b"".join(Client(node.redirect_port)("INFO", "commandstats") for node in cluster.nodes)
    return sum(map(int, re.findall(rb"cmdstat_fetch:calls=(\d+)", stats)))


def wait_until_shop_works():
    def works():
        return count_logins(instances, 4) == 4 and stampede(instances, visitors=5) == 1

    wait_for("logins hold, and a stampede costs one query", works, PATIENCE_S)


def despite_errors(action, *arguments):
    """Reloads a page while it fails, as it can just after a change of members."""
    # The list makes a false result end the wait, too.
    [result] = wait_for("a page loads", lambda: [action(*arguments)], PATIENCE_S, despite=PageError)
    return result


class Origin(contextlib.ExitStack):
    """The database behind one new key of Probes.java. Each load is a connection, and lasts until `finish`."""

    def __init__(self):
        super().__init__()
        self.key = uuid.uuid4().hex
        self.cache_key = f"probes::{self.key}"
        self.pool = self.enter_context(ThreadPoolExecutor(20))
        self.listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.listener.settimeout(TAKE_OVER_S)

    def read(self, instance):
        return self.pool.submit(instance.get, "/probes/get", key=self.key, originPort=self.listener.getsockname()[1])

    def next_load(self):
        return self.enter_context(self.listener.accept()[0])

    def load(self, instance, value):
        """Returns the result of a read that must cause a load."""
        read = self.read(instance)
        finish(self.next_load(), value)
        return read.result()

    def store_stale_value(self, instance):
        self.load(instance, "stale")
        call("PEXPIRE", self.cache_key, 1)
        wait_for("the value is stale", lambda: call("PEXPIRETIME", self.cache_key) + 1 < time.time() * 1000)

    def read_and_wait_for_poll(self, instance):
        """Returns a read that has found the key missing. No other read may be polling."""
        before = count_fetches()
        read = self.read(instance)
        # Only a repeated FETCH shows that the caller has had a reply.
        wait_for("the caller polls", lambda: count_fetches() > before + 2)
        return read


def finish(load, value):
    load.sendall(value.encode())
    load.close()


class Case(unittest.TestCase):
    def each_mode(self):
        return [(instance, self.enterContext(Origin())) for instance in instances]


class Shop(Case):
    def test_logins_hold_and_stampede_costs_one_query(self):
        lines = list(report(instances))
        print("", *lines, sep="\n", file=sys.stderr)

        self.assertRegex(lines[0], "^20 of 20 ")
        self.assertRegex(lines[-1], "RondacheCache: +1$")

    def test_both_caches_read_a_new_price_at_once(self):
        path = "/products/2000"
        for cents, instance in enumerate(instances):
            instance.get(path)
            visitor = Visitor()
            visitor.log_in(instance)
            visitor.submit(instance, "PUT", path, cents=cents)

            pages = {instance.get(path), *(other.get("/unprotected/2000") for other in instances)}
            self.assertEqual(pages, {f'{{"id":2000,"cents":{cents}}}'})

    def test_repository_with_hash_tag_finds_by_two_properties(self):
        for instance in instances:
            self.assertEqual(instance.get("/probes/people"), '["2"]')


class Loads(Case):
    def test_null_is_cached_with_the_ttl(self):
        for instance, origin in self.each_mode():
            self.assertEqual(origin.load(instance, "null"), "")
            self.assertEqual(origin.read(instance).result(), "")
            self.assertIn(call("TTL", origin.cache_key), range(1, 601))

    def test_hit_does_not_wait_behind_a_load(self):
        for instance, origin in self.each_mode():
            cached = self.enterContext(Origin())
            cached.load(instance, "hit")
            reads = [origin.read(instance) for _ in range(5)]
            load = origin.next_load()

            self.assertEqual(cached.read(instance).result(), "hit")
            finish(load, "a")
            self.assertEqual({read.result() for read in reads}, {"a"})

    def test_one_caller_takes_over_from_a_loader_that_throws(self):
        for instance, origin in self.each_mode():
            first = origin.read(instance)
            load = origin.next_load()
            others = [origin.read(other) for other in instances * 3]

            finish(load, "throw")
            finish(origin.next_load(), "a")
            self.assertEqual(first.result(), FAILURE)
            self.assertEqual({read.result() for read in others}, {"a"})

    def test_instances_do_not_queue_after_two_failures(self):
        for instance, origin in self.each_mode():
            origin.read(instance)
            load = origin.next_load()
            second = origin.read_and_wait_for_poll(instance)
            finish(load, "throw")
            finish(origin.next_load(), "throw")
            self.assertEqual(second.result(), FAILURE)

            reads = [origin.read(other) for other in instances]
            for load in [origin.next_load() for _ in reads]:
                finish(load, "a")
            self.assertEqual({read.result() for read in reads}, {"a"})

    def test_stale_value_is_served_if_its_load_throws(self):
        for instance, origin in self.each_mode():
            origin.store_stale_value(instance)
            self.assertEqual(origin.load(instance, "throw"), "stale")
            self.assertEqual(origin.read(instance).result(), "stale")

    def test_nested_call_does_not_wait_and_null_ttl_means_none(self):
        for instance, origin in self.each_mode():
            read = origin.pool.submit(instance.get, "/probes/nested", key=origin.key)
            self.assertEqual(read.result(TAKE_OVER_S), "inner")
            self.assertEqual(call("TTL", origin.cache_key), -1)


class Evictions(Case):
    def test_calls_on_an_event_loop_return_and_keep_their_order(self):
        for instance, origin in self.each_mode():
            for action, value in [("get", "a"), ("evict", "missing"), ("clear", "missing")]:
                self.assertEqual(instance.get("/probes/event-loop", key=origin.key, action=action), value)

    def test_evicted_value_is_not_served_if_its_load_throws(self):
        for instance, origin in self.each_mode():
            origin.store_stale_value(instance)
            read = origin.read(instance)
            load = origin.next_load()
            instance.get("/probes/evict", key=origin.key)

            finish(load, "throw")
            self.assertEqual(read.result(), FAILURE)
            self.assertEqual(origin.load(instance, "new"), "new")

    def test_put_and_evict_are_done_when_they_return(self):
        for instance, origin in self.each_mode():
            instance.get("/probes/put", key=origin.key, value="a")
            self.assertIn(call("TTL", origin.cache_key), range(1, 601))

            instance.get("/probes/evict", key=origin.key)
            self.assertEqual(call("EXISTS", origin.cache_key), 0)

    def test_value_from_before_an_eviction_is_neither_stored_nor_shared(self):
        for page in ["/probes/evict", "/probes/clear"]:
            for instance, origin in self.each_mode():
                early = origin.read(instance)
                load = origin.next_load()
                instance.get(page, key=origin.key)
                late = origin.read(instance)

                finish(load, "stale")
                early.result()
                finish(origin.next_load(), "new")
                self.assertEqual(late.result(), "new")

    def test_all_entries_of_one_cache_are_evicted_at_all_nodes(self):
        keys = [f"probes::{number}" for number in range(30)]
        for instance in instances:
            cluster.nodes[0].client().all(("SET", key, "a") for key in [*keys, "probes2::1"])
            instance.get("/probes/clear")
            self.assertEqual([call("EXISTS", *keys), call("EXISTS", "probes2::1")], [0, 1])


class Changes(Case):
    def test_lease_ends_with_its_connection(self):
        modes = self.each_mode()
        for instance, origin in modes:
            origin.read(instance)
            origin.next_load()

        for node in cluster.nodes:
            node.client()("CLIENT", "KILL", "TYPE", "normal")
        for _, origin in modes:
            wait_for("another client gets a token", lambda: call("FETCH", origin.cache_key)[1], TAKE_OVER_S)

    def test_logins_and_stampedes_outlast_join_rolling_restart_and_kill(self):
        self.logged_in = []
        self.logged_out = []
        # A node that goes away with a FETCH's reply leaves a lease that no caller knows of.
        call("SHIELD", "SET", "products::")

        with self.traffic("join"):
            cluster.add()

        with self.traffic("rolling restart"):
            for node in cluster.nodes:
                self.restart(node)

        with self.traffic("kill"):
            # The balancer prefers this node.
            cluster.kill(cluster.nodes[0])

        self.assertTrue(self.logged_in and self.logged_out)
        for number, visitor in enumerate(self.logged_in):
            self.assertTrue(despite_errors(visitor.is_logged_in, instances[number % 2]), "a session is lost")
        for number, visitor in enumerate(self.logged_out):
            self.assertFalse(despite_errors(visitor.is_logged_in, instances[number % 2]), "a session is back")

    def restart(self, node):
        node.process.terminate()
        self.assertEqual(node.process.wait(PATIENCE_S), 0)

        seed = next(other for other in cluster.nodes if other is not node)
        node.flags = [*NODE_FLAGS, f"--join=127.0.0.1:{seed.port}"]
        node.start()
        cluster.settle()

    @contextlib.contextmanager
    def traffic(self, change):
        """Runs visits and stampedes during a change. A visit may fail then, but a cached page must not."""
        is_over = threading.Event()

        def repeat(action):
            results = [action()]
            while not is_over.wait(0.7):
                results.append(action())
            return results

        with ThreadPoolExecutor() as pool:
            stampedes = pool.submit(repeat, lambda: stampede(instances, visitors=5))
            visits = [pool.submit(repeat, lambda at=instance: self.visit(at)) for instance in instances]
            try:
                yield
            finally:
                is_over.set()

        print(f"\n{change}: queries of each stampede: {stampedes.result()}", file=sys.stderr)
        for instance, visit in zip(instances, visits):
            results = visit.result()
            print(f"  {instance.log.stem}: {results.count(False)} of {len(results)} visits failed", file=sys.stderr)
        wait_until_shop_works()

    def visit(self, instance):
        """Logs in, and about every second time out again. Returns whether every page has loaded."""
        visitor = Visitor()
        try:
            visitor.log_in(instance)
            if len(self.logged_in) <= len(self.logged_out):
                self.logged_in.append(visitor)
            else:
                # The logout clears the cookie, so it gets a copy.
                Visitor(visitor.cookie).submit(instance, "POST", "/logout")
                self.logged_out.append(visitor)
        except PageError:
            return False
        return True


class Deaths(Case):
    def test_reads_outlast_the_loading_instance_and_then_the_cache(self):
        victim, survivor = instances
        origin = self.enterContext(Origin())
        origin.read(victim)
        origin.next_load()
        waiting = origin.read(survivor)

        victim.kill()
        finish(origin.next_load(), "a")
        self.assertEqual(waiting.result(), "a")

        for node in cluster.nodes:
            node.kill()
        self.assertEqual(origin.load(survivor, "b"), "b")
        self.assertEqual(origin.load(survivor, "throw"), FAILURE)
        # The first thread loads alone, and those that come during its load share the next.
        wait_for("the threads share a load", lambda: stampede([survivor], visitors=5) <= 2, PATIENCE_S)
