"""The chart with a real kubelet, while a client works through the ready pods."""

import base64
import json
import os
import random
import time
import unittest

import database
import kubernetes
import machine
from kubernetes import get, kubectl
from pykit import RefusedError, fetch, run
from support import CHART, Load, connect, step, wait_until

# An emulated machine stalls for seconds while it starts a container.
VALUES = [
    "image.repository=localhost/rondache",
    "memory=256Mi",
    "cpu=100m",
    "zone.lookUp=true",
    "auth.users={shop on >word}",
    "config.suspicion-timeout=20s",
    "config.probe-interval=2s",
    "config.request-deadline=60s",
]
WRITING_S = int(os.environ.get("TEST_SECONDS", 180))


class Kubelet(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        machine.need_root(
            *kubernetes.PROGRAMS, "kubelet", "qemu-system-x86_64", "podman", "mmdebstrap", "dnsmasq", "psql"
        )
        root = kubernetes.prepare_guest()
        machine.isolate()
        kubernetes.start_control_plane(cls.addClassCleanup)
        kubernetes.start_guest(cls.addClassCleanup, root)
        cls.endpoints = kubernetes.Endpoints(cls.addClassCleanup)

    def deploy(self, *values, nodes=3):
        run("helm", "upgrade", "--install", "rondache", CHART, *(f"--set={value}" for value in [*VALUES, *values]))
        self.settle(nodes)

    def hosts(self):
        return self.endpoints.of("rondache")

    def status(self):
        return json.loads(fetch(f"http://{self.hosts()[0]}:8379/cluster"))

    def settle(self, nodes):
        kubectl("rollout", "status", "statefulset/rondache", "--timeout=20m", timeout=1260)
        wait_until(f"{nodes} pods are left", lambda: len(self.endpoints.of("rondache-nodes")) == nodes, 600)

        def is_whole():
            return self.status()["live_members"] == nodes and all(
                fetch(f"http://{host}:8379/healthz") for host in self.hosts()
            )

        wait_until("all slots have their replicas", lambda: len(self.hosts()) == nodes and is_whole(), 600, pause=2)

    def password(self):
        return base64.b64decode(get("secret", "rondache")["data"]["password"]).decode()

    def accepts(self, password):
        def at(host):
            try:
                with connect(host) as client:
                    return client("AUTH", password) == "OK"
            except RefusedError:
                return False

        return {at(host) for host in self.hosts()}

    def setUp(self):
        step("installing")
        self.deploy()
        self.assertEqual({member["zone"] for member in self.status()["members"]}, {"north"})

    def test_invalidator_deletes_the_key_of_a_changed_row(self):
        database.start(self.addCleanup)
        kubectl("create", "secret", "generic", "postgres", f"--from-literal=password={database.PASSWORD}")
        self.deploy(
            "invalidator.enabled=true",
            "invalidator.secret=postgres",
            f"invalidator.config={database.config(kubernetes.API)}",
        )

        with connect(self.hosts()[0], password=self.password()) as client:
            database.check_invalidation(client)

    def test_no_request_fails_while_the_cluster_changes(self):
        step(
            kubectl(
                "exec", "rondache-0", "--container=rondache", "--", "rondache", "status", "--node=/run/rondache/socket"
            )
        )
        old = self.password()
        load = Load(self.hosts, old)
        self.addCleanup(load.stop)

        for nodes in (5, 3):
            kubectl("scale", "statefulset/rondache", f"--replicas={nodes}")
            self.settle(nodes)
            load.check(f"{nodes} nodes")

        kubectl("rollout", "restart", "statefulset/rondache")
        self.settle(3)
        load.check("restarted")

        kubectl("delete", "pod", "rondache-1")
        self.settle(3)
        load.check("a pod deleted")

        self.deploy("auth.secondPassword=new")
        self.assertEqual((self.accepts(old), self.accepts("new")), ({True}, {True}))

        load.password = "new"
        self.deploy("auth.password=new")
        wait_until("no node accepts the old password", lambda: self.accepts(old) == {False})
        load.check("password changed")

    def test_cluster_is_ready_again_after_a_stop_of_all_pods(self):
        step("stopping")
        kubectl("scale", "statefulset/rondache", "--replicas=0")
        wait_until("no pod is left", lambda: not self.endpoints.of("rondache-nodes"), 600)

        step("starting")
        kubectl("scale", "statefulset/rondache", "--replicas=3")
        self.settle(3)

    def test_writes_of_changing_sizes_get_no_pod_killed(self):
        try:
            self.fill(self.password())
        except OSError:
            step(
                kubectl("describe", "pods")
                + "".join(kubectl("logs", f"rondache-{at}", "--container=rondache") for at in range(3))
            )
            raise

        states = [state for pod in get("pods")["items"] for state in pod["status"]["containerStatuses"]]
        self.assertEqual([(state["restartCount"], state["ready"]) for state in states], [(0, True)] * 3, states)

    def fill(self, password):
        """Writes values whose size changes whenever about as much as the cluster holds was written."""
        written = 0
        deadline = time.monotonic() + WRITING_S
        with connect(self.hosts()[0], password=password) as client:
            while time.monotonic() < deadline or written < 1_000_000_000:
                size = [30_000, 2_000, 300_000, 8_000, 100_000][written // 200_000_000 % 5]
                pairs = [(f"fill:{random.getrandbits(64)}", bytes(size)) for _ in range(1_000_000 // size)]
                client("MSET", *(word for pair in pairs for word in pair))
                written += size * len(pairs)

        metrics = dict(line.rsplit(" ", 1) for line in fetch(f"http://{self.hosts()[0]}:8379/metrics").splitlines())
        step(f"{written >> 20} MiB written; resident: {int(metrics['rondache_memory_resident_bytes']) >> 20} MiB")
        self.assertGreater(int(metrics["rondache_keys_evicted_total"]), 0)


if __name__ == "__main__":
    unittest.main()
