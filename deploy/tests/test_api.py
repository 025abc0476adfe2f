"""The chart on a real API server with its controllers, but without a kubelet."""

import json
import unittest

import kubernetes
import machine
from kubernetes import FOLDER, get, kubectl
from pykit import attempt, run
from support import CHART, wait_until

EVERYTHING = [
    "tls.secret=certificate",
    "tls.authClients=true",
    "tls.keepPlainPorts=true",
    "auth.users={shop on >word ~* +@all}",
    "persistence.enabled=true",
    "autoscaling.enabled=true",
    "networkPolicy.enabled=true",
    "zone.lookUp=true",
    "monitoring.dashboard=true",
    "podLabels.team=shop",
    "nodeSelector.pool=cache",
    "service.type=LoadBalancer",
    "service.annotations.scheme=internal",
    "service.loadBalancerSourceRanges={10.0.0.0/8}",
    "service.nodePorts.redis=30379",
    "resources.limits.cpu=2",
    "resources.limits.memory=512Mi",
    "extraEnv[0].name=TZ",
    "extraEnv[0].value=UTC",
    "extraVolumes[0].name=audit",
    "extraVolumes[0].emptyDir.sizeLimit=1Gi",
    "extraVolumeMounts[0].name=audit",
    "extraVolumeMounts[0].mountPath=/audit",
    "invalidator.enabled=true",
    "invalidator.secret=postgres",
    "invalidator.config=[tables]",
]


def deploy(release, *values):
    return attempt("helm", "upgrade", "--install", release, CHART, *(f"--set={value}" for value in values))


def setUpModule():
    machine.need_root(*kubernetes.PROGRAMS)
    machine.isolate()
    kubernetes.start_control_plane(unittest.addModuleCleanup)


class Api(unittest.TestCase):
    def deploy(self, release, *values):
        ended = deploy(release, *values)
        self.assertEqual((ended.returncode, ended.stderr), (0, ""))

    def test_pods_with_every_option_are_admitted_at_the_level_restricted(self):
        files = [f"tls.crt={FOLDER}/certificate", f"tls.key={FOLDER}/key", f"ca.crt={FOLDER}/certificate"]
        kubectl("create", "secret", "generic", "certificate", *(f"--from-file={file}" for file in files))

        self.deploy("all", *EVERYTHING)
        kubectl(
            "apply",
            "--dry-run=server",
            "--validate=strict",
            "--filename=-",
            input=run("helm", "get", "manifest", "all"),
        )
        wait_until(
            "there are three nodes and two invalidators", lambda: len(get("pods", "--selector=team=shop")["items"]) == 5
        )

    def test_upgrade_keeps_secrets_pods_and_the_scale(self):
        def state():
            return json.dumps([get("secret", "kept-rondache")["data"], get("statefulset", "kept-rondache")["spec"]])

        self.deploy("kept")
        kubectl("scale", "statefulset/kept-rondache", "--replicas=5")
        before = state()

        self.deploy("kept")
        self.assertEqual(state(), before)

        run("helm", "upgrade", "kept", CHART, "--set=nodes=4", "--force-conflicts")
        self.assertEqual(get("statefulset", "kept-rondache")["spec"]["replicas"], 4)

    def test_notes_say_how_to_reach_the_console(self):
        self.assertIn("port-forward notes-rondache-0 8379", deploy("notes").stdout)

    def test_missing_secret_is_named_and_nothing_is_installed(self):
        ended = deploy("bad", "auth.existingSecret=mine")
        self.assertIn(
            "create the secret mine in the namespace shop first, with the keys password and cluster-secret",
            ended.stderr,
        )
        self.assertEqual(get("all", "--selector=app.kubernetes.io/instance=bad")["items"], [])


if __name__ == "__main__":
    unittest.main()
