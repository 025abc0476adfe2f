"""Whatever a client can make large or slow runs beside a bystander, who must see no error, lost key or long wait.

    cargo build --release && python3 -W ignore -m unittest discover -v cluster-tests/bystanders

Waits and peaks mean little in an unoptimised build, so these tests need a `release` build, and the machine
to themselves.
"""

import contextlib
import os
import random
import re
import signal
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bystander import Bystander, record
from pykit import Client, Cluster, Refusal, request, threads_of, wait_for

MIB = 1 << 20
# All nodes and clients may share two processors. The longest wait of each test is printed.
WAIT_MS_MAX = 250


def kilobyte(rng):
    return rng.randbytes(1000)


def ten_kilobytes(rng):
    return rng.randbytes(10_000)


def transaction(client, commands):
    return client.all([["MULTI"], *commands, ["EXEC"]])[-1]


def refusals(replies):
    return {reply for reply in (replies if isinstance(replies, list) else [replies]) if isinstance(reply, Refusal)}


def set_limit(cgroup, names, value):
    """Writes those of the files that this version of cgroups has."""
    for name in names:
        if (cgroup / name).exists():
            (cgroup / name).write_text(str(value))


def launcher_in(cgroup):
    return ["sh", "-c", f'echo $$ > {cgroup}/cgroup.procs && exec "$0" "$@"']


class Case(unittest.TestCase):
    def setUp(self):
        began = time.monotonic()
        self.addCleanup(lambda: print(f"in {time.monotonic() - began:.0f} s ", end="", file=sys.stderr))

    def start(self, count, flags="", *more, **options):
        self.cluster = self.enterContext(Cluster(*flags.split(), *more))
        return self.cluster.add(count, **options)

    def evicted(self):
        return sum(node.info("evicted_keys") for node in self.cluster.nodes)

    @contextlib.contextmanager
    def harmless(self, node, may_evict=False, **options):
        before = self.evicted()
        with Bystander(node, **options) as bystander:
            yield

        print(f"[{bystander.longest_ms:.0f} ms] ", end="", file=sys.stderr)
        self.assertEqual(bystander.errors, set())
        self.assertLess(bystander.longest_ms, WAIT_MS_MAX)
        if not may_evict:
            self.assertEqual(self.evicted(), before)

    def owner_of(self, db):
        self.cluster.nodes[0].client(db)("SET", "probe", 1)
        return max(self.cluster.nodes, key=lambda node: b"db%d:" % db in Client(node.redirect_port)("INFO", "keyspace"))

    def cgroup(self, controller):
        """The folder of a new cgroup with this controller, in version 1 or 2."""
        own = Path("/proc/self/cgroup").read_text()
        try:
            if old := re.search(rf"[:,]{controller}(?:,\w+)*:(.*)", own):
                parent = Path(f"/sys/fs/cgroup/{controller}{old[1]}")
            else:
                parent = Path(f"/sys/fs/cgroup{own.strip()[3:]}")
                # In version 2, a cgroup that has processes cannot limit its children.
                while controller not in (parent / "cgroup.subtree_control").read_text().split():
                    parent = parent.parent
            (cgroup := parent / f"rondache-test-{random.getrandbits(32)}").mkdir()
        except OSError as error:
            self.skipTest(f"SKIPPED: needs a cgroup with a {controller} limit: {error}")

        self.cluster.callback(cgroup.rmdir)
        return cgroup

    def container(self, mib=256):
        """The launcher of a node in a cgroup with this much memory, and without swap."""
        cgroup = self.cgroup("memory")
        set_limit(cgroup, ["memory.max", "memory.limit_in_bytes"], mib * MIB)
        set_limit(cgroup, ["memory.swap.max", "memory.swappiness"], 0)
        return launcher_in(cgroup)


class BackgroundWork(Case):
    """These tests count events, so they hold on any machine."""

    def grow_values(self, client, thousands, write):
        """Replaces small values by large ones, but keeps every fourth in use, so that no eviction frees a page."""
        client.fill("small", range(thousands), lambda rng: rng.randbytes(900))
        used = [f"small:{thousand:06}:{at}" for thousand in range(thousands) for at in range(0, 1000, 4)]
        value = random.randbytes(20_000)

        for batch in range(3 * thousands):
            if batch % 20 == 0:
                client("TOUCH", *used)
            keys = [f"large:{batch}:{at}" for at in range(20)]
            self.assertEqual(refusals(client.all(command for key in keys for command in write(key, value))), set())
            self.assertLessEqual(
                set(client.all(("STRLEN", key) for key in keys)), {len(value), 0}, "a write has run twice"
            )

    def test_no_client_waits_for_the_compactor_outside_a_container(self):
        (node,) = self.start(1, "--maxmemory 64mb --threads 1")
        self.grow_values(node.client(), 60, lambda key, value: [("SET", key, value)])

        # The node ends below its limit, and then tolerates these gaps: see `Heap::is_sparse`. They peak above 30 MiB.
        wait_for(
            "the gaps are closed", lambda: node.info("allocator_frag_bytes") <= 6 * MIB + node.info("used_memory") / 8
        )
        self.assertGreater(node.info("active_defrag_hits"), 0)
        self.assertEqual(node.info("wait_memory_limit_milliseconds"), 0)

    def test_writes_of_each_kind_wait_near_the_limit_of_the_container(self):
        kinds = [
            lambda key, value: [("APPEND", key, value)],
            lambda key, value: [["MULTI"], ("APPEND", key, value), ["EXEC"]],
            lambda key, value: [("EVAL", "return redis.call('APPEND', KEYS[1], ARGV[1])", 1, key, value)],
        ]

        # With a core of its own the compactor can keep up, and then no write has to wait.
        on_one_core = ["taskset", "--cpu-list", str(min(os.sched_getaffinity(0)))]
        (owner,) = self.start(1, "--maxmemory 64mb --replicas 0", launcher=lambda: [*self.container(100), *on_one_core])
        self.cluster.flags = ["--weight", "0", "--replicas", "0"]

        for entry in self.cluster.add():
            for write in kinds:
                entry.client()("FLUSHALL")
                before = owner.info("wait_memory_limit_milliseconds")
                self.grow_values(entry.client(), 55, write)
                self.assertGreater(owner.info("wait_memory_limit_milliseconds"), before)

    def test_work_of_the_compactor_follows_the_writes_on_owners_and_replicas(self):
        nodes = self.start(2, "--maxmemory 24mb")
        client = nodes[0].client()

        def at_the_compactors_pace(thousands):
            for thousand in thousands:
                yield thousand
                client("WAIT", 1, 5000)
                wait_for("they are compressed", lambda: not any(node.info("compression_behind") for node in nodes))

        def write(thousands):
            client.fill("user", at_the_compactors_pace(thousands), record)
            return sum(node.info("compaction_visited_entries") for node in nodes)

        before = write(range(100))
        visits_per_write = (write(range(100, 130)) - before) / 30_000 / len(nodes)
        print(f"[{visits_per_write:.2f} visits] ", end="", file=sys.stderr)
        self.assertGreater(self.evicted(), 20_000)
        self.assertLess(visits_per_write, 4)
        for node in nodes:
            self.assertGreater(node.info("compressed_values"), 0.95 * client("DBSIZE"))

    def test_only_requests_use_up_a_cpu_quota_and_doctor_reports_that(self):
        self.start(0, "--maxmemory 200mb --threads 2")
        cgroup = self.cgroup("cpu")
        (node,) = self.cluster.add(launcher=lambda: launcher_in(cgroup))
        client = node.client()
        client.fill("user", range(70), record)

        def set_quota(cores):
            return set_limit(cgroup, ["cpu.max", "cpu.cfs_quota_us"], int(cores * 100_000))

        def periods():
            return [
                int(count) for count in re.findall(r"nr_(?:periods|throttled) (\d+)", (cgroup / "cpu.stat").read_text())
            ]

        set_quota(0.5)

        def compute():
            return client("EVAL", "local start = os.clock() while os.clock() < start + 0.1 do end", 0)

        wait_for("doctor reports it", lambda: compute() or "throttles this node" in node.doctor())

        before = periods()
        client("CONFIG", "SET", "maxmemory", "32mb")
        wait_for("it has compressed", lambda: node.info("used_memory") < 32 * MIB)
        self.assertEqual(client.all([["SAVE"], ["DBSIZE"]]), ["OK", 70_000])
        elapsed, throttled = (now - then for now, then in zip(periods(), before))
        print(f"[{throttled} of {elapsed} periods] ", end="", file=sys.stderr)
        self.assertLess(throttled, 3 + elapsed / 5)


class Memory(Case):
    def test_write_that_can_never_fit_is_refused_before_anything_is_evicted(self):
        for count in (1, 2):
            node = self.start(count, "--maxmemory 64mb")[0]
            client = node.client()
            client.fill("key", range(20), kilobyte)

            with self.harmless(node):
                for write in [
                    ("SET", "large", bytes(70 * MIB)),
                    ("SET", bytes(70 * MIB), 1),
                    ("RPUSH", "large", *[bytes(1000)] * 70_000),
                    ("EVAL", "return 1", 0, *[bytes(10 * MIB)] * 7),
                    ("SETRANGE", "large", 70 * MIB, "x"),
                    ("SETBIT", "large", 2**32 - 1, 1),
                    ("BITFIELD", "large", "SET", "u8", 2**31, 1),
                ]:
                    self.assertRegex(" ".join(map(str, client.all([write, ["PING"]]))), "^OOM .* PONG$")

                for writes in [[("RPUSH", "large", bytes(MIB))] * 70, [("SET", "large", bytes(70 * MIB))]]:
                    self.assertRegex(str(client.all([["MULTI"], *writes, ["EXEC"]])[-1]), "^EXECABORT")

            self.assertEqual(client("EXISTS", "large"), 0)

    def test_large_value_evicts_only_its_size_and_in_steps(self):
        (node,) = self.start(1, "--maxmemory 100mb --threads 1")
        client = node.client()
        client.fill("key", range(1700), lambda _: "v" * 30)
        before = client("DBSIZE")

        with self.harmless(node, may_evict=True):
            self.assertEqual(client("SET", "large", bytes(50 * MIB)), "OK")
            wait_for("there is room", lambda: node.info("used_memory") < 101 * MIB)

        self.assertEqual(client("STRLEN", "large"), 50 * MIB)
        self.assertGreater(client("DBSIZE"), before / 5)

    def test_large_writes_at_once_stay_inside_the_container(self):
        for count, fitting_mib in [(1, 24), (3, 7)]:
            nodes = self.start(count, launcher=self.container)
            nodes[0].client().fill("key", range(12 + 5 * count), ten_kilobytes)

            for mib in (24, fitting_mib):

                def write(at):
                    return nodes[at % count].client()("SET", f"large:{at}", bytes(mib * MIB))

                with Bystander(nodes[0]) as bystander, ThreadPoolExecutor(16) as pool:
                    replies = {reply[:3] for reply in pool.map(write, range(16))}
                self.assertEqual((replies, bystander.errors), ({"OK" if mib == fitting_mib else "OOM"}, set()))

            print([node.peak_bytes() // MIB for node in nodes], "MiB ", end="", file=sys.stderr)
            self.assertLess(max(node.peak_bytes() for node in nodes), 256 * MIB)
            self.cluster.close()

    def test_reply_of_compressed_values_stays_inside_the_container(self):
        nodes = self.start(3, launcher=self.container)
        client = nodes[0].client()
        page = record(random) * 120
        client.fill("key", range(17), ten_kilobytes)
        client.fill("page", range(2), lambda _: page)

        with Bystander(nodes[0]) as bystander:
            keys = [f"page:{thousand:06}:{at}" for thousand in range(2) for at in range(1000)]
            self.assertIsInstance(client("MGET", *keys * 3), Refusal)

        self.assertEqual(bystander.errors, set())
        print([node.peak_bytes() // MIB for node in nodes], "MiB ", end="", file=sys.stderr)
        self.assertLess(max(node.peak_bytes() for node in nodes), 256 * MIB)

    def test_replies_of_transactions_and_scripts_stay_inside_the_container(self):
        for count in (1, 3):
            nodes = self.start(count, "--keep {", launcher=self.container)
            client = nodes[0].client()
            value = os.urandom(20_000)
            keys = [f"{{{tag}}}" for tag in range(12)]
            client.all(("SET", key, value) for key in keys)
            client.fill("key", range(12 + 5 * count), ten_kilobytes)

            repeat = "local all, one = {}, redis.call('GETEX', KEYS[1]) for i = 1, %d do all[i] = one%s end return all"
            with Bystander(nodes[0]) as bystander:
                for key in keys[: 2 * count - 1]:
                    for commands in [
                        [("GET", key)] * 3000,
                        [("GETEX", key)] * 3000,
                        [("EVAL", repeat % (3000, ""), 1, key)],
                        [("EVAL", repeat % (1900, " .. i"), 1, key)],
                        [("EVAL", "return #redis.call('MGET', unpack(KEYS))", 2000, *[key] * 2000)],
                    ]:
                        self.assertIn("exceeds", str(refusals(transaction(client, [*commands, ("DEL", key)]))))
                        self.assertEqual(client("EXISTS", key), 1)

                for commands in [[("GET", key) for key in keys] * 1000, [("MGET", *keys * 1000)]]:
                    self.assertIn("exceeds", str(refusals(transaction(client, commands))))
                self.assertIn("exceeds", client("MGET", *keys * 1000))

                client("RPUSH", "{ids}", *[0] * 3000)
                self.assertIn("exceeds" if count == 1 else "cluster", client("SORT", "{ids}", "GET", "{*}"))
                self.assertTrue(transaction(client, [("GET", key) for key in keys] * 30) == [value] * 360)

            self.assertEqual(bystander.errors, set())
            print([node.peak_bytes() // MIB for node in nodes], "MiB ", end="", file=sys.stderr)
            self.assertLess(max(node.peak_bytes() for node in nodes), 256 * MIB)
            self.cluster.close()

    def test_large_replies_cost_no_keys_and_no_connection(self):
        nodes = self.start(2, "--keep {", launcher=self.container)
        client = nodes[0].client()
        value = os.urandom(20_000)
        keys = [f"{{{tag}}}" for tag in range(10)]
        client.all(("SET", key, value) for key in keys)
        client.fill("key", range(17), ten_kilobytes)
        before = client("DBSIZE")

        with Bystander(nodes[0]) as bystander:
            for key in keys * 2:
                self.assertGreater(transaction(client, [("GET", key)] * 1300).count(value), 1000)

        self.assertEqual(bystander.errors, set())
        self.assertGreater(client("DBSIZE"), before * 0.95)

    def test_memory_of_deleted_values_returns_to_the_system(self):
        for flags in ("", "--maxmemory 1gb"):
            (node,) = self.start(1, flags)
            client = node.client()
            client.fill("key", range(200), lambda rng: rng.randbytes(600))

            client.all(
                ("DEL", *(f"key:{thousand:06}:{at}" for at in range(1000) if at % 10)) for thousand in range(200)
            )
            wait_for("the process is small", lambda: node.private_bytes() < node.info("used_memory") + 16 * MIB, 30)

    def test_many_readers_of_a_large_value_stay_inside_the_container(self):
        (node,) = self.start(1, launcher=self.container)
        client = node.client()
        readers = [node.client() for _ in range(200)]
        client.fill("key", range(14), ten_kilobytes)
        client("HSET", "hash", "field", bytes(6 * MIB))

        for reader, line in zip(readers, ["XREAD BLOCK 0 STREAMS log $"] * 100 + ["HGET hash field"] * 100):
            reader.socket.sendall(request(*line.split()))
        wait_for(
            "they are served or blocked",
            lambda: node.info("blocked_clients") == 100 and node.info("evicted_clients") > 80,
        )

        client("XADD", "log", "*", "field", bytes(4 * MIB))
        wait_for("all are served", lambda: node.info("blocked_clients") == 0)

    def test_slow_readers_do_not_cost_a_larger_request_its_connection(self):
        (node,) = self.start(1, "--maxmemory-clients 64mb")
        client = node.client()
        readers = [node.client() for _ in range(40)]
        client("SET", "large", bytes(8 * MIB))

        for reader in readers:
            reader.socket.sendall(request("GET", "large"))
            reader.socket.recv(1)

        self.assertGreater(node.info("evicted_clients"), 0)
        self.assertEqual(client("SET", "larger", bytes(20 * MIB)), "OK")

    def test_short_requests_with_large_results_stay_inside_the_container(self):
        (node,) = self.start(1, "--enable-debug-command yes", launcher=self.container)
        client = node.client()
        client.fill("key", range(17), ten_kilobytes)

        # A string in LZF: one byte, and a million references of 264 bytes to it.
        lengths = b"".join(b"\x80" + length.to_bytes(4, "big") for length in (3_000_002, 264_000_001))
        payload = b"\0\xc3" + lengths + b"\0a" + b"\xe0\xff\0" * 1_000_000 + b"\x09" + bytes(9)
        self.assertEqual(client("DEBUG", "SET-SKIP-CHECKSUM-VALIDATION", 1), "OK")

        with Bystander(node) as bystander:
            self.assertRegex(client("RESTORE", "large", 0, payload), "^OOM")
            self.assertIn("not enough memory", client("EVAL", "return #string.rep('a', 60 * 2^20)", 0))
            self.assertIn(
                "OOM", client("EVAL", "for i = 1, 3e4 do redis.call('SET', i, ARGV[1]) end", 0, os.urandom(10_000))
            )

            client("CONFIG", "SET", "keep", "list")
            client.all([("RPUSH", "list", bytes(100_000))] * 600)
            self.assertRegex(client("COPY", "list", "copy"), "^OOM")

        self.assertEqual(bystander.errors, set())

    def test_loaded_scripts_do_not_push_out_the_cache(self):
        client = self.start(1, "--maxmemory 64mb")[0].client()
        client.fill("key", range(70), kilobyte)
        library = "#!lua name=a\nredis.register_function('f', function() end)"
        self.assertEqual(client.all([("SET", "a", bytes(100_000)), ("FUNCTION", "LOAD", library)]), ["OK", b"a"])

        for at in range(200):
            reply, _ = client.all([("SCRIPT", "LOAD", f"return {at} --{'a' * 400_000}"), ("SET", at, 1)])

        self.assertRegex(str(reply), "^OOM")
        self.assertGreater(client("DBSIZE"), 30_000)

    def test_buffers_of_slow_clients_evict_nothing(self):
        nodes = self.start(2, "--maxmemory 64mb")
        client = nodes[0].client()
        client.fill("key", range(30), kilobyte)
        client("RPUSH", "list", *[bytes(1000)] * 5000)

        with self.harmless(nodes[0]):
            silent = [(node.client(), line) for node in nodes for line in ["SUBSCRIBE news", *["LRANGE list 0 -1"] * 8]]
            for other, line in silent:
                other.socket.sendall(request(*line.split()))
                other.socket.recv(1)

            client.all([("PUBLISH", "news", bytes(10_000))] * 3000)
            client.all([["MULTI"], *[("SET", "queued", bytes(10_000))] * 2000])
            nodes[1].client().fill("key", range(1), kilobyte)

    def test_client_that_stalls_in_a_large_request_is_closed_when_another_waits(self):
        (node,) = self.start(1, "--maxmemory 128mb")
        stalling = node.client()
        client = node.client()
        client.fill("key", range(70), kilobyte)

        with self.harmless(node):
            stalling.socket.sendall(request("SET", "stalled", bytes(80 * MIB))[:-10])
            others = [node.client() for _ in range(8)]
            for other in others:
                other.socket.sendall(request("SET", "stalled", bytes(MIB))[:-10])

            began = time.monotonic()
            self.assertEqual(client("SET", "medium", bytes(MIB)), "OK")
            self.assertLess(time.monotonic() - began, 1.5)
            self.assertEqual(client("SET", "large", bytes(5 * MIB)), "OK")

        self.assertRaises(ConnectionError, stalling.reply)

    def test_lower_limit_is_reached_while_slots_move(self):
        nodes = self.start(3, "--maxmemory 40mb")
        nodes[0].client().fill("key", range(8), ten_kilobytes)

        for node in nodes:
            node.client()("CONFIG", "SET", "maxmemory", "30mb")
        self.assertNotIsInstance(nodes[0].client()("RONDACHE", "WEIGHT", 0.7), Refusal)
        wait_for("all are within the limit", lambda: all(node.info("used_memory") < 31 * MIB for node in nodes), 30)

    def test_freeze_of_a_full_owner_evicts_few_keys(self):
        nodes = self.start(3, "--maxmemory 40mb")
        owner = self.owner_of(8)
        other = next(node for node in nodes if node is not owner)
        client = other.client(8)
        client.fill("key", range(60), kilobyte)
        client("WAIT", 1, 5000)
        before = client("DBSIZE")

        owner.process.send_signal(signal.SIGSTOP)
        time.sleep(4)
        owner.process.send_signal(signal.SIGCONT)
        self.cluster.settle()

        print(f"[{client('DBSIZE') / before:.1%}] ", end="", file=sys.stderr)
        self.assertGreater(client("DBSIZE") / before, 0.98)

    def test_no_key_is_evicted_while_nodes_settle_who_owns_the_slots(self):
        survivor, *frozen = self.start(3, "--maxmemory 24mb")
        client = survivor.client()
        client.all(("SET", key, "v") for key in range(300))
        client("WAIT", 1, 5000)

        for node in frozen:
            node.process.send_signal(signal.SIGSTOP)
        wait_for("the survivor owns nearly all slots", lambda: survivor.info("cluster_slots_owned") > 16_000)

        # The messages that pile up for a slow coordinator are far larger than these keys.
        for thread in threads_of(survivor.process.pid):
            if (thread / "comm").read_text() == "coordinator\n":
                os.setpriority(os.PRIO_PROCESS, int(thread.name), 3)

        for node in frozen:
            node.process.send_signal(signal.SIGCONT)
        self.cluster.settle()
        self.assertEqual((self.evicted(), client("DBSIZE")), (0, 300))

    def test_writes_to_compressed_hashes_stay_near_the_limit(self):
        (node,) = self.start(1, "--maxmemory 32mb --maxmemory-policy noeviction")
        client = node.client()
        page = record(random) * 10
        for first in range(0, 10_000, 100):
            wait_for("compression has made room", lambda: node.info("used_memory") < 28 * MIB)
            client.all(("HSET", key, "page", page, "visits", 0) for key in range(first, first + 100))

        for line in "HINCRBY visits 1", "HDEL none", "HPERSIST FIELDS 1 page", "HGETEX EX 999 FIELDS 1 visits":
            name, *words = line.split()
            for first in range(0, 10_000, 1000):
                replies = client.all((name, key, *words) for key in range(first, first + 1000))
                self.assertTrue(name == "HGETEX" or not any(isinstance(reply, Refusal) for reply in replies), line)
                self.assertLess(node.info("used_memory"), 42 * MIB, line)

    def test_full_cluster_of_compressed_values_keeps_them_through_a_restart(self):
        nodes = self.start(3, "--maxmemory 32mb")
        client = nodes[0].client()
        client.fill("user", range(180), record)
        client("WAIT", 1, 5000)
        before = client("DBSIZE")

        self.cluster.restart()
        print(f"[{nodes[0].client()('DBSIZE') / before:.1%} of {before}] ", end="", file=sys.stderr)
        self.assertGreater(nodes[0].client()("DBSIZE") / before, 0.99)


class KeptKeys(Case):
    def test_jobs_and_sessions_survive_a_cache_that_is_written_ten_times_and_a_failover(self):
        nodes = self.start(3, "--maxmemory 32mb --keep", "8 session:")
        owner = self.owner_of(8)
        entry = next(node for node in nodes if node is not owner)
        client = entry.client()
        jobs = entry.client(8)
        jobs.all(("RPUSH", f"queue:{at % 3}", bytes(200)) for at in range(15_000))
        client.fill("session", range(5), kilobyte)

        client.fill("page", range(20), ten_kilobytes)
        self.cluster.kill(owner)
        client.fill("page", range(20, 40), ten_kilobytes)

        self.assertEqual([jobs("LLEN", f"queue:{at}") for at in range(3)], [5000] * 3)
        self.assertEqual(len(client("KEYS", "session:*")), 5000)

    def test_many_small_kept_keys_do_not_slow_the_eviction_of_a_few_large_values(self):
        (node,) = self.start(1, "--maxmemory 64mb --threads 1 --keep session:")
        client = node.client()
        client.fill("session", range(100), lambda _: "value")

        with self.harmless(node, may_evict=True, prefix="session"):
            client.fill("page", range(10), ten_kilobytes)

        self.assertGreater(self.evicted(), 3000)
        # A search through the kept keys would cost milliseconds for each eviction.
        self.assertLess(node.info("used_cpu_user"), 5)

    def test_kept_keys_fill_half_and_the_cache_and_pops_go_on(self):
        (node,) = self.start(1, "--maxmemory 64mb")
        client = node.client()
        client.fill("page", range(80), kilobyte)
        self.assertIn("'keep'", node.doctor())

        client("CONFIG", "SET", "keep", "job:")
        self.assertRegex(client("SET", "job:large", bytes(40 * MIB)), "^OOM")
        self.assertRegex(client("SETRANGE", "job:large", 40 * MIB, 1), "^OOM")

        push = ("RPUSH", "job:new", bytes(1000))
        with self.harmless(node, may_evict=True):
            self.assertRegex([client.all([push] * 1000) for _ in range(80)][-1][-1], "^OOM")
        self.assertAlmostEqual(client("MEMORY", "USAGE", "job:new") / MIB, 33, delta=3)

        self.assertIn("OOM", client.all([["MULTI"], push, ["EXEC"]])[-1])
        self.assertIn("OOM", client("EVAL", "redis.call('INCR', 'id') redis.call('RPUSH', KEYS[1], 1)", 1, "job:new"))
        self.assertRegex(client.all([("SET", "new", bytes(6 * MIB)), ("RENAME", "new", "job:large")])[1], "^OOM")

        self.assertEqual(client("HSET", "job:running", "id", bytes(1000)), 1)
        self.assertEqual(client("RPOPLPUSH", "job:new", "job:taken"), bytes(1000))

        wait_for("it is reported", lambda: "kept keys fill half" in node.doctor())
        client("LTRIM", "job:new", 0, 100)
        wait_for("there is room", lambda: not isinstance(client(*push), Refusal))

    def test_sessions_are_renewed_while_a_node_is_away_and_doctor_warns_before(self):
        node, _, last = self.start(3, "--maxmemory 32mb --keep session:")
        client = node.client()
        client.fill("session", range(10), kilobyte)
        self.assertNotIn("largest node away", node.doctor())

        client.fill("session", range(10, 19), kilobyte)
        client.all([("HSET", "session:hash", "name", "ann", "visits", 1), ("WAIT", 1, 5000)])
        wait_for("doctor warns", lambda: "largest node away" in " ".join(node.doctor().split()), 20)

        self.cluster.kill(last)
        wait_for(
            "the share is exceeded", lambda: all(node.info("kept_bytes") > 18 * MIB for node in self.cluster.nodes)
        )
        client.fill("session", range(19), kilobyte)

        key = "session:000000:1"
        script = "return redis.call('SET', KEYS[1], ARGV[1])"
        writes = [
            ("SETEX", key, 99, bytes(1000)),
            ("EVAL", script, 1, key, bytes(1000)),
            ("MSET", key, bytes(1000)),
            ("HSET", "session:hash", "name", "bob"),
            ("HINCRBY", "session:hash", "visits", 1),
        ]
        self.assertEqual(refusals(client.all(writes)) | refusals(transaction(client, writes)), set())

        for write in [
            ("SET", key, bytes(1001)),
            ("SET", "session:new", 1),
            ("HSET", "session:hash", "new", 1),
            (
                "EVAL",
                "redis.call('HINCRBY', KEYS[1], 'visits', 1) redis.call('HSET', KEYS[1], 1, 1)",
                1,
                "session:hash",
            ),
        ]:
            self.assertIn("OOM", str(client(*write)))
            self.assertIn("OOM", str(transaction(client, [write])))

    def test_sessions_are_compressed_before_any_is_refused(self):
        (source,) = self.start(1)
        source.client().fill("session", range(30), record)
        source.tool("export", file := source.folder / "backup.rdb")

        (node,) = self.start(1, "--maxmemory 28mb --keep session:")
        node.tool("import", file)
        compressed = node.info("compressed_values")

        node.client().all([("CONFIG", "SET", "maxmemory", "1gb")])
        node.client().fill("session", range(30), record)
        self.assertGreaterEqual(node.info("compressed_values"), compressed)

        client = self.start(2, "--maxmemory 28mb --keep session:")[0].client()
        for tag in range(300):
            self.assertEqual(
                refusals(transaction(client, [("SET", f"session:{{{tag}}}{at}", record(random)) for at in range(100)])),
                set(),
            )

    def test_keys_that_are_too_large_for_dump_are_exported_in_pieces(self):
        (copy,) = self.start(1)
        (node,) = self.start(1, "--keep 0 --maxmemory-clients 3mb", launcher=self.container)
        client = node.client()
        file = node.folder / "backup.rdb"

        for at in range(1000):
            value = os.urandom(4000)
            client.all(
                [
                    ("RPUSH", "list", value, "same", "same"),
                    ("SADD", "set", value),
                    ("ZADD", "zset", at / 7, value),
                    ("HSET", "hash", at, value),
                    ("XADD", "stream", "*", at, value),
                    ("APPEND", "string", value),
                ]
            )

        lines = [
            "EXPIRE list 999",
            "HEXPIRE hash 999 FIELDS 1 7",
            "XGROUP CREATE stream g 0",
            "XREADGROUP GROUP g c COUNT 9 STREAMS stream >",
        ]
        client.all(line.split() for line in lines)
        self.assertIsInstance(client("DUMP", "list"), Refusal)

        node.tool("export", file, "--format", "redis", "--verify")
        copy.tool("import", file)

        client("CONFIG", "SET", "maxmemory-clients", 0)
        for line in [
            "LRANGE list 0 -1",
            "PEXPIRETIME list",
            "SORT set ALPHA",
            "ZRANGE zset 0 -1 WITHSCORES",
            "HLEN hash",
            "HGET hash 7",
            "HPEXPIRETIME hash FIELDS 2 7 8",
            "XRANGE stream - +",
            "XINFO GROUPS stream",
            "XPENDING stream g",
            "GET string",
        ]:
            self.assertTrue(client(*line.split()) == copy.client()(*line.split()), line)

    def test_export_of_a_large_queue_skips_no_job_while_workers_pop(self):
        (copy,), (node, _) = (self.start(count, "--keep 8", launcher=self.container) for count in (1, 2))
        jobs = node.client(8)
        file = node.folder / "backup.rdb"

        def job(at):
            return b"%01000d" % at

        for first in range(0, 55_000, 100):
            jobs("RPUSH", "queue", *map(job, range(first, first + 100)))

        with ThreadPoolExecutor(1) as pool:
            export = pool.submit(node.tool, "export", file)
            popped = 0
            while not export.done() and popped < 20_000:
                jobs.all([("LPOP", "queue"), ("RPUSH", "queue", job(55_000 + popped))])
                popped += 1
            export.result()

        copy.tool("import", file)
        saved = [int(job) for at in range(0, 80_000, 1000) for job in copy.client(8)("LRANGE", "queue", at, at + 999)]
        self.assertTrue(saved == sorted(set(saved)) and set(saved) >= set(range(popped, 55_000)))


class Time(Case):
    def test_fast_publisher_waits_and_loses_nothing(self):
        nodes = self.start(2, "--threads 1")
        subscriber = nodes[1].client()
        subscriber.all([("SUBSCRIBE", "news"), *(("PSUBSCRIBE", f"*other{at}*") for at in range(1000))])

        for node in nodes:
            publisher = node.client()
            with self.harmless(nodes[0]), ThreadPoolExecutor(1) as pool:
                received = pool.submit(lambda: [int(subscriber.reply()[2]) for _ in range(40_000)])
                for first in range(0, 40_000, 5000):
                    publisher.all(("PUBLISH", "news", f"{at:0600}") for at in range(first, first + 5000))
                self.assertTrue(received.result() == list(range(40_000)))

        nodes[0].client()("PUBLISH", "news", bytes(10 * MIB))
        self.assertEqual(len(subscriber.reply()[2]), 10 * MIB)

    def test_time_of_a_request_grows_only_with_its_length(self):
        nodes = self.start(2, "--threads 1 --replicas 1")
        own_tags = [tag for tag in range(100) if Client(nodes[0].redirect_port)("GET", tag) is None][:2]

        with self.harmless(nodes[0]):
            words = (word for tag in own_tags for at in range(25_000) for word in (f"{{{tag}}}{at}", 1))
            self.assertEqual(nodes[0].client()("MSET", *words), "OK")

            (monitor := nodes[0].client())("MONITOR")
            self.assertIsInstance(nodes[0].client()("HELLO", 2, *["x"] * 40_000), Refusal)
            monitor.socket.close()

    def test_large_collections_move_and_are_saved_and_freed_in_pieces(self):
        (node,) = self.start(1, "--threads 1")
        client = node.client(8)
        for add, count in [
            ("'HSET', 'h', i, i", 20),
            ("'SADD', 's', 'm' .. i", 5),
            ("'ZADD', 'z', i, i", 5),
            ("'RPUSH', 'l', i", 5),
            ("'XADD', 'x', '*', 'f', i", 3),
        ]:
            for first in range(0, count * 100_000, 100_000):
                self.assertIsNone(client("EVAL", f"for i = {first + 1}, {first + 100_000} do redis.call({add}) end", 0))

        with self.harmless(node, db=8):
            self.assertEqual(client("SAVE"), "OK")

        with self.harmless(node):
            second = self.cluster.add()[1]

        self.cluster.kill(node)
        client = second.client(8)
        sizes = [("HLEN", "h"), ("SCARD", "s"), ("ZCARD", "z"), ("LLEN", "l"), ("XLEN", "x")]
        self.assertEqual(client.all(sizes), [2_000_000, 500_000, 500_000, 500_000, 300_000])

        with self.harmless(second, db=8):
            client("DEL", *"hszlx")
            wait_for("they are freed", lambda: second.info("used_memory") < 30 * MIB)

    def test_node_whose_disk_and_log_hang_lets_others_join_and_says_so(self):
        first, second, _ = self.start(3)

        # To open a pipe without a reader takes for ever.
        (first.folder / "log").unlink()
        for path in [
            first.folder / "log",
            *(f"{file}.{first.process.pid}" for file in first.folder.glob("rondache-*")),
        ]:
            os.mkfifo(path)

        second.kill()
        second.start()
        self.cluster.patience_s = 15
        self.cluster.settle()

        with self.harmless(first):
            wait_for("both are reported", lambda: str(first.status()["problems"]).count("hangs") == 2)


class Snapshots(Case):
    def test_snapshot_has_the_keys_of_the_moment_of_its_reply(self):
        for count in (1, 2):
            nodes = self.start(count, "--restore-prefixes key")
            client = nodes[0].client()
            client.fill("key", range(200), lambda _: "value")

            client.all([["BGSAVE"]])
            client.all([("SET", "key:late", 1), ("DEL", "key:000000:1", "key:000000:2"), ["FLUSHALL"]])

            wait_for("they are saved", lambda: not any(node.info("rdb_bgsave_in_progress") for node in nodes))
            self.assertEqual(sum((node.folder / "dump.rdb").read_bytes().count(b"key:") for node in nodes), 200_000)

    def test_save_gets_its_share_of_a_busy_processor(self):
        one_processor = ["taskset", "--cpu-list", str(min(os.sched_getaffinity(0)))]
        client = self.start(1, launcher=lambda: one_processor)[0].client()
        client.fill("key", range(500), lambda _: "value")

        busy = self.enterContext(subprocess.Popen([*one_processor, "timeout", "60", "sh", "-c", "while :; do :; done"]))
        self.addCleanup(busy.terminate)

        began = time.monotonic()
        self.assertEqual(client("SAVE"), "OK")
        print(f"[{time.monotonic() - began:.1f} s] ", end="", file=sys.stderr)
        self.assertLess(time.monotonic() - began, 2.5)
