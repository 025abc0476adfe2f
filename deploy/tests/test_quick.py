"""The checks that need no container: alerts, dashboard, chart and unit. They use the program of `cargo build`."""

import json
import math
import os
import re
import tempfile
import time
import tomllib
import unittest
import urllib.parse
from pathlib import Path

from pykit import Node, RefusedError, Valkey, attempt, fetch, make_certificate, need, node_binary, reserved_port, run
from support import CHART, DEPLOY, start, wait_until

PROGRAM = node_binary("debug")
ALERTS = DEPLOY / "monitoring/alerts.yaml"
SETTINGS = (DEPLOY.parent / "docs/configuration.md").read_text()


def render(*values, only=None):
    options = [f"--set={value}" for value in values] + ([f"--show-only=templates/{only}"] if only else [])
    return attempt("helm", "template", "rondache", CHART, *options)


def block(text, heading):
    """The lines of a YAML text that are indented below this one."""
    indent = " " * (len(heading) - len(heading.lstrip()) + 2)
    return re.sub(f"(?m)^{indent}", "", re.search(f"(?m)^{re.escape(heading)}\n(({indent}.*\n)+)", text)[1])


class Case(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def file(self, name, text):
        (self.folder / name).write_text(text)
        return self.folder / name


class Monitoring(Case):
    def test_every_alert_fires_when_it_should_and_not_before(self):
        need("promtool")
        cases = DEPLOY / "tests/alerts.yaml"
        run("promtool", "test", "rules", cases)
        for alert in re.findall(r"alert: (\w+)", ALERTS.read_text()):
            self.assertIn(f'alertname="{alert}"', cases.read_text())

    def start_node(self, *flags):
        node = Node("--threads=1", "--maxmemory=64mb", "--shield-rules=page:", *flags, binary=PROGRAM)
        return self.enterContext(node).wait_until_ready()

    def test_every_query_finds_data_of_a_real_cluster(self):
        need("prometheus", "promtool", "openssl")
        key = self.folder / "key"
        certificate = self.folder / "certificate"
        make_certificate(key, certificate, days=10)
        tls = [
            "--tls-listen=127.0.0.1:0",
            f"--tls-cert-file={certificate}",
            f"--tls-key-file={key}",
            "--tls-auth-clients=no",
        ]

        north = self.start_node("--zone=north", *tls)
        south = self.start_node("--zone=south", f"--join={north.address}")
        wait_until("both are members", lambda: north.status().get("live_members") == 2)
        wait_until("the cluster is whole", lambda: north.get("/healthz"))

        targets = [f"127.0.0.1:{node.admin_port}" for node in (north, south)]
        job = {"job_name": "rondache", "static_configs": [{"targets": targets}]}
        config = self.file(
            "prometheus.yaml", json.dumps({"global": {"scrape_interval": "500ms"}, "scrape_configs": [job]})
        )
        address = f"127.0.0.1:{self.enterContext(reserved_port())}"
        options = [
            f"--config.file={config}",
            f"--storage.tsdb.path={self.folder}/data",
            f"--web.listen-address={address}",
        ]
        start(self.addCleanup, self.folder / "prometheus.log", "prometheus", *options)

        def values_of(query):
            with north.client(strict=True) as client, self.assertRaises(RefusedError):
                name = f"page:{time.monotonic()}"
                for words in [("GET", name), ("SET", name, 1), ("GET", name), ("SET", "text", "a"), ("INCR", "text")]:
                    client(*words)

            found = json.loads(fetch(f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': query})}"))
            return [value for series in found["data"]["result"] if not math.isnan(value := float(series["value"][1]))]

        panels = json.loads((DEPLOY / "monitoring/dashboard.json").read_text())["panels"]
        queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
        self.assertGreater(len(queries), 20)

        for query in queries + re.findall(r"(?<!:)rondache_(?!invalidator_)\w+", ALERTS.read_text()):
            for variable, value in [("$job", "rondache"), ("$namespace", ".*"), ("$__rate_interval", "1m")]:
                query = query.replace(variable, value)
            wait_until(query, lambda: values_of(query), seconds=60)

        # A scrape that was too slow hides the series of its node until the next one.
        [days] = wait_until(
            "the certificate is scraped",
            lambda: values_of("(rondache_tls_certificate_expiry_timestamp_seconds - time()) / 86400"),
        )
        self.assertAlmostEqual(days, 10, delta=0.1)

        wait_until(
            "both nodes send", lambda: len(values_of('rondache_bus_sent_bytes_total{to="other_zone"} > 1000')) == 2
        )

        text = fetch(f"http://127.0.0.1:{north.admin_port}/metrics")
        run("promtool", "check", "metrics", input=text)


class Chart(Case):
    def setUp(self):
        super().setUp()
        need("helm")

    def test_chart_has_the_programs_version_and_passes_its_linter(self):
        run("helm", "lint", "--strict", CHART)
        version = run(PROGRAM, "--version").split()[1]
        self.assertIn(f'image: "rondache:{version}"', render().stdout)
        self.assertIn(f"image: rondache:{version}\n", (DEPLOY / "compose/compose.yaml").read_text())

    def test_node_reads_the_configuration_of_the_chart(self):
        values = ["config.write-acks=1", "config.maxmemory=3000000000", "config.shield-rules=page: LOADS 20"]
        config = block(
            render(*values, "config.audit-log-keys=true", "sentinel.enabled=true", only="config.yaml").stdout,
            "  rondache.toml: |",
        )
        self.assertIn("sentinel-port = 26379", config)

        secret = self.file("cluster-secret", run(PROGRAM, "secret"))
        run(PROGRAM, "check", "--config", self.file("rondache.toml", config.replace("/secrets", str(secret.parent))))

    def test_invalidator_finds_the_nodes_and_is_not_taken_for_one(self):
        values = ["invalidator.enabled=true", "invalidator.secret=pg", "invalidator.config=[tables]", "tls.secret=tls"]
        objects = render(*values, "monitoring.serviceMonitor=true", "networkPolicy.enabled=true").stdout

        cache = tomllib.loads(block(objects, "  invalidator.toml: |"))["cache"]
        self.assertEqual(cache, {"nodes": ["rondache.default.svc:6380"], "db": 0, "ca-file": "/tls/ca.crt"})
        self.assertRegex(objects, 'labels: .*name":"rondache-invalidator"')

    def test_usual_values_reach_their_objects(self):
        objects = render(
            "service.type=NodePort",
            "service.annotations.a=b",
            "resources.limits.cpu=2",
            "resources.limits.memory=2Gi",
            "extraEnv[0].name=TZ",
            "extraVolumes[0].name=audit",
            "extraVolumeMounts[0].mountPath=/audit",
            "extraContainers[0].name=proxy",
            "commonLabels.team=shop",
            "persistence.enabled=true",
            "persistence.storageClass=-",
        ).stdout

        resources = '{"limits":{"cpu":2,"memory":"2Gi"},"requests":{"cpu":"500m","memory":"2Gi"}}'
        for text in [
            'type: "NodePort"',
            '"a":"b"',
            resources,
            "GracePeriodSeconds: 188",
            '"TZ"',
            '"audit"',
            '"/audit"',
            '"proxy"',
            "team: shop",
            'ClassName: ""',
        ]:
            self.assertIn(text, objects)

    def test_resources_take_the_usual_quantities_and_never_request_more_than_their_limits(self):
        for limit, request in ("250m", "250m"), ("0.1", "0.1"), ("1", "500m"):
            self.assertIn(f'"requests":{{"cpu":"{request}"', render(f"resources.limits.cpu={limit}").stdout)
        for memory, grace_s in ("1.5Gi", 156), ("2G", 179), ("512Mi", 92):
            self.assertIn(f"GracePeriodSeconds: {grace_s}\n", render(f"memory={memory}").stdout)

    def test_every_duration_needs_a_unit(self):
        names = re.findall(r"### `(.*?)`.*\n\n.*\n\nA duration", SETTINGS)
        self.assertIn("restore-max-age", names)
        for name in names:
            self.assertIn("needs a unit", render(f"config.{name}=3600").stderr, name)

        self.assertEqual(
            render("config.restore-max-age=1h", "config.restore-wait=0", "config.timeout=3600").returncode, 0
        )

    def test_rules_of_a_release_are_valid(self):
        need("promtool")
        rules = block(render("monitoring.rules=true", only="monitoring.yaml").stdout, "spec:")
        self.assertIn('job:rondache_reads:rate5m{job="rondache",namespace="default"}', rules)
        run("promtool", "check", "rules", self.file("rules.yaml", rules))

    def test_bad_values_are_refused_by_name(self):
        for value, words in [
            ("memory=2GB", "memory"),
            ("memory=64Mi", "128Mi or more"),
            ("replicaCount=5", "replicaCount"),
            ("nodes=many", "nodes"),
            ("config.requirepass=word", "use auth.password"),
            ("config.port=1", "remove it"),
            ("tls.authClients=true", "needs tls.secret"),
            ("config.maxmemory=2Gi", "write 2gb"),
            ("fullnameOverride=1c", "begin with a letter"),
            ("invalidator.enabled=true", "invalidator.config needs"),
            ("config.restore-wait=0.5", "needs a unit"),
            ("config.restore-wait=1h30m", "one whole number"),
            ("extraEnv[0].value=1", "extraEnv"),
            ("extraVolumes[0].name=data", "choose another"),
        ]:
            ended = render(value)
            self.assertNotEqual(ended.returncode, 0, value)
            self.assertIn(words, ended.stderr)


class Entrypoint(Case):
    def program_for(self, *flags, **variables):
        for name in ("rondache", "redis-server"):
            self.file(name, f"#!/bin/sh\necho {name}").chmod(0o755)
        return run(DEPLOY / "image/entrypoint", *flags, env={"PATH": f"{self.folder}:{os.defpath}", **variables})

    def test_configuration_file_of_redis_is_not_taken_for_a_program(self):
        self.assertEqual(self.program_for(self.file("redis.conf", "")), "redis-server")

    def test_only_settings_that_redis_lacks_bring_our_defaults(self):
        servers = ["valkey-server", os.environ.get("TEST_REDIS_SERVER", "redis-server")]
        need(*servers)

        theirs = ["user", "requirepass-file"]
        for binary in servers:
            with Valkey(binary=binary) as server, server.wait_until_ready().client(strict=True, decode=True) as client:
                theirs += client("CONFIG", "GET", "*")[::2]
        ours = set(re.findall(r"### `(.*?)`", SETTINGS)) - set(theirs)

        self.assertEqual(self.program_for(*(f"--{name}" for name in theirs), RONDACHE_DIR="/data"), "redis-server")
        for name in [*ours, "config"]:
            self.assertEqual(self.program_for("--port", 1, f"--{name}=1"), "rondache", name)
        self.assertEqual(self.program_for("--port", 1, RONDACHE_CLUSTER_SECRET_FILE="secret"), "rondache")


class Packages(Case):
    def test_unit_is_confined(self):
        need("systemd-analyze")
        for unit in DEPLOY.glob("packages/*.service"):
            run("systemd-analyze", "security", "--offline=true", "--threshold=20", unit)

    def test_node_reads_every_line_of_the_commented_configuration(self):
        config = re.sub(r"(?m)^#(?=\w)", "", (DEPLOY / "packages/rondache.toml").read_text())
        run(PROGRAM, "check", "--config", self.file("rondache.toml", config))

    def test_manual_and_completions_name_the_settings(self):
        self.assertIn(r"write\-acks", run(PROGRAM, "manual"))

        script = self.file("completions", run(PROGRAM, "completions", "bash"))
        line = f"source {script}; COMP_WORDS=(rondache --write); COMP_CWORD=1; "
        line += "_rondache rondache --write rondache; echo $COMPREPLY"
        self.assertEqual(run("bash", "-c", line), "--write-acks")


if __name__ == "__main__":
    unittest.main()
