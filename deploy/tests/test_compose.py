"""The image and the Compose file, with Docker's Compose on Podman."""

import json
import os
import tempfile
import time
import unittest
from pathlib import Path

import database
import machine
from machine import CACHE, IMAGE
from pykit import RefusedError, attempt, fetch, run
from support import DEPLOY, Load, connect, start, step, wait_until

# More than the replicas are behind under this load.
LAG_S = 0.5


def compose(*words):
    return run("docker-compose", "--file", DEPLOY / "compose/compose.yaml", *words)


def address(container):
    return run("podman", "inspect", "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", container)


def setUpModule():
    machine.need_root("podman", "mmdebstrap", "docker-compose", "psql")
    machine.build_image()
    prometheus = 'ENTRYPOINT ["/usr/bin/prometheus", "--storage.tsdb.path=/prometheus"]'
    machine.import_image("localhost/prometheus", lambda: machine.debian("prometheus", "prometheus"), prometheus)
    machine.isolate()


class Image(unittest.TestCase):
    def start(self, *arguments):
        container = run("podman", "run", "--detach", "--read-only", "--cap-drop=all", *arguments)
        self.addCleanup(run, "podman", "rm", "--force", "--time=0", "--volumes", container)
        wait_until("it is healthy", lambda: attempt("podman", "healthcheck", "run", container).returncode == 0)
        return container

    def test_node_without_a_password_names_the_variable(self):
        container = self.start(IMAGE)
        with connect(address(container)) as client, self.assertRaisesRegex(RefusedError, "RONDACHE_REQUIREPASS"):
            client.reply()
        self.assertEqual(run("podman", "exec", container, "sh", "-c", "redis-cli ping; id -u"), "PONG\n999")

    def test_flags_and_variables_reach_the_node(self):
        container = self.start("--env=RONDACHE_REQUIREPASS=word", IMAGE, "rondache", "--port", "7000")
        with connect(address(container), 7000, "word") as client:
            self.assertEqual(client("PING"), "PONG")

    def test_flags_and_volume_of_redis_work_as_in_its_image(self):
        volume = Path(self.enterContext(tempfile.TemporaryDirectory()))
        os.chown(volume, 999, 999)
        container = self.start(f"--volume={volume}:/data", IMAGE, "--appendonly", "yes", "--requirepass", "word")

        with wait_until("it listens", lambda: connect(address(container), password="word")) as client:
            self.assertEqual(client("CONFIG", "GET", "maxmemory-policy", "ttl-jitter")[1::2], ["noeviction", "0"])
            client("SET", "job", 1)

        run("podman", "stop", "--time=60", container)
        self.assertIn(b"job", (volume / "dump.rdb").read_bytes())

    def test_invalidator_runs_and_is_healthy(self):
        database.start(self.addCleanup)
        node = address(self.start("--env=RONDACHE_REQUIREPASS=word", IMAGE))

        config = CACHE / "invalidator.toml"
        config.write_text(database.config("host.containers.internal") + f'[cache]\nnodes = ["{node}:6379"]\n')
        options = [
            f"--env=PGPASSWORD={database.PASSWORD}",
            "--env=REDISCLI_AUTH=word",
            f"--volume={config}:/invalidator.toml:ro",
        ]
        self.start(*options, IMAGE, "rondache-invalidator", "run", "--config=/invalidator.toml")

        with connect(node, password="word") as client:
            database.check_invalidation(client)

    def test_bad_input_ends_the_container_with_the_remedy(self):
        with tempfile.TemporaryDirectory() as of_root:
            os.chmod(of_root, 0o755)
            for arguments, remedy in [
                ([f"--volume={of_root}:/data", IMAGE], "chown 999 /data"),
                ([IMAGE, "--join", "192.0.2.1"], "RONDACHE_CLUSTER_SECRET"),
                (["--env=RONDACHE_REQUIREPASS_FILE=/secrets/password", IMAGE], "/secrets/password"),
            ]:
                ended = attempt("podman", "run", "--rm", *arguments, timeout=60)
                self.assertNotEqual(ended.returncode, 0)
                self.assertIn(remedy, ended.stderr)


class Compose(unittest.TestCase):
    def scale(self, count, *services):
        compose("up", "--detach", "--no-build", "--no-recreate", f"--scale=rondache={count}", "rondache", *services)
        self.settle(count)

    def settle(self, count):
        admin = f"http://{address('rondache-rondache-1')}:8379"

        def is_whole():
            return json.loads(fetch(f"{admin}/cluster"))["live_members"] == count and fetch(f"{admin}/healthz")

        wait_until(f"{count} nodes have all replicas", is_whole)

    def test_cluster_grows_shrinks_and_survives_a_death(self):
        os.environ.update(DOCKER_HOST=f"unix://{CACHE}/podman.socket", PROMETHEUS_IMAGE="localhost/prometheus")
        start(
            self.addCleanup, CACHE / "podman.log", "podman", "system", "service", "--time=0", os.environ["DOCKER_HOST"]
        )
        wait_until(
            "Podman listens", lambda: attempt("podman", "--url", os.environ["DOCKER_HOST"], "ps").returncode == 0
        )

        self.addCleanup(compose, "down", "--volumes", "--timeout=0")
        self.scale(3, "prometheus")
        password = compose("exec", "-T", "rondache", "cat", "/secrets/password")
        self.assertIn("<title>", fetch(f"http://{compose('port', 'rondache', '8379')}/"))

        survivors = [address(f"rondache-rondache-{number}") for number in (1, 2)]
        load = Load(lambda: survivors, password)
        self.addCleanup(load.stop)

        self.scale(5)
        load.check("five nodes")

        def ready():
            return json.loads(fetch("http://127.0.0.1:9090/api/v1/query?query=sum(rondache_ready)"))["data"]["result"]

        wait_until("Prometheus has found them", lambda: [series["value"][1] for series in ready()] == ["5"])

        self.scale(3)
        load.check("three nodes again")

        before = time.monotonic()
        run("podman", "kill", "rondache-rondache-3")
        after = time.monotonic()
        self.settle(2)
        load.excuse(before - LAG_S, after)
        load.check("one killed")
        step(compose("exec", "-T", "rondache", "rondache", "status"))

        # The killed node misses the stop, and starts first.
        load.stop()
        with connect(survivors[0], password=password) as client:
            keys = client("DBSIZE")

        compose("stop", "rondache")
        run("podman", "start", "rondache-rondache-3")
        wait_until(
            "it waits", lambda: "meets former members" in attempt("podman", "logs", "rondache-rondache-3").stderr
        )
        self.scale(3)
        with connect(address("rondache-rondache-3"), password=password) as client:
            self.assertEqual(client("DBSIZE"), keys)


if __name__ == "__main__":
    unittest.main()
