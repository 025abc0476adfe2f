"""A real Kubernetes for the tests: the control plane in this process's network, and a kubelet in a virtual machine.

There is no kube-proxy and no CoreDNS. The tests read the endpoints that the real controller has computed, and dnsmasq
publishes those of headless services.
"""

import json
import os
import shutil
import signal
import subprocess
import threading

import machine
from machine import CACHE, IMAGE
from pykit import Process, attempt, run
from support import start, step, wait_until

FOLDER = CACHE / "kubernetes"
# The first address of the services is that of the API, so pods reach it without a proxy.
API = "10.96.0.1"
GUEST = "10.96.0.2"
PODS = "10.88.0.0/24"
# `kvm` is much faster, but hangs on some virtual machines.
ACCELERATOR = os.environ.get("TEST_ACCELERATOR", "tcg")
PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "helm", "openssl"]

INIT = f"""#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/usr/local/bin
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t cgroup2 cgroup2 /sys/fs/cgroup; mount --make-rshared /
mount -t devtmpfs devtmpfs /dev; mkdir /dev/pts /dev/shm; mount -t devpts devpts /dev/pts; mount -t tmpfs tmpfs /run
modprobe -a virtio_pci virtio_net overlay bridge veth
hostname guest; ip link set lo up; ip link set eth0 up; ip addr add {GUEST}/24 dev eth0; ip route add default via {API}
containerd --config /etc/containerd.toml >/containerd.log 2>&1 &
for image in /images/*; do ctr --timeout 600s --connect-timeout 120s --namespace k8s.io images import $image; done
exec kubelet --config /etc/kubelet.json --kubeconfig /etc/kubeconfig --node-labels topology.kubernetes.io/zone=north
"""


def kubectl(*words, **options):
    return run("kubectl", *words, **options)


def get(*words):
    return json.loads(kubectl("get", *words, "--output=json"))


def start_control_plane(cleanup):
    """Needs a network of its own. The namespace `shop` enforces the level `restricted`, and is the default."""
    shutil.rmtree(FOLDER, ignore_errors=True)
    FOLDER.mkdir()

    run("ip", "link", "add", "cluster", "type", "bridge")
    run("ip", "address", "add", f"{API}/24", "dev", "cluster")
    run("ip", "link", "set", "cluster", "up")

    key = FOLDER / "key"
    certificate = FOLDER / "certificate"
    config = FOLDER / "kubeconfig"
    names = ["-subj", "/CN=api", "-addext", f"subjectAltName=IP:{API}"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-noenc", *names, "-keyout", key, "-out", certificate)
    (FOLDER / "tokens").write_text("token,admin,1,system:masters\n")
    config.write_text(
        json.dumps(
            {
                "apiVersion": "v1",
                "kind": "Config",
                "current-context": "test",
                "clusters": [
                    {"name": "test", "cluster": {"server": f"https://{API}", "insecure-skip-tls-verify": True}}
                ],
                "users": [{"name": "test", "user": {"token": "token"}}],
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "shop"}}],
            }
        )
    )
    os.environ.update(KUBECONFIG=str(config), KUBECACHEDIR=str(FOLDER / "cache"))

    def launch(program, *options):
        return start(cleanup, FOLDER / f"{program}.log", program, *options)

    launch("etcd", f"--data-dir={FOLDER}/etcd", "--unsafe-no-fsync")
    launch(
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        "--secure-port=443",
        f"--advertise-address={API}",
        "--service-cluster-ip-range=10.96.0.0/16",
        f"--token-auth-file={FOLDER}/tokens",
        "--authorization-mode=RBAC",
        f"--tls-cert-file={certificate}",
        f"--tls-private-key-file={key}",
        "--service-account-issuer=test",
        f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}",
        "--kubelet-preferred-address-types=InternalIP",
    )
    wait_until("the API is ready", lambda: attempt("kubectl", "get", "--raw=/readyz").returncode == 0, pause=1)

    common = [f"--kubeconfig={config}", "--leader-elect=false"]
    launch("kube-controller-manager", *common, f"--root-ca-file={certificate}", "--node-monitor-grace-period=10m")
    launch("kube-scheduler", *common)

    kubectl("create", "namespace", "shop")
    kubectl("label", "namespace", "shop", "pod-security.kubernetes.io/enforce=restricted")
    wait_until("the controllers run", lambda: get("configmaps")["items"], pause=1)


def prepare_guest():
    """Makes the guest's files, with the image. Returns their folder."""
    machine.build_image()
    packages = ["linux-image-cloud-amd64", "containerd", "runc", "containernetworking-plugins", "iproute2", "iptables"]
    root = machine.unpack(machine.debian("guest", *packages, "kmod", "busybox-static"), CACHE / "guest")

    run("tar", "--create", "--file", CACHE / "pause.tar", "--directory", root / "bin", "busybox")
    machine.import_image("localhost/pause", lambda: CACHE / "pause.tar", 'CMD ["/busybox", "sleep", "100000"]')
    (root / "images").mkdir()
    for name, image in [("pause", "localhost/pause"), ("rondache", IMAGE)]:
        run("podman", "save", "--output", root / "images" / name, image)

    shutil.copy(shutil.which("kubelet"), root / "usr/local/bin")
    (root / "init").write_text(INIT)
    (root / "init").chmod(0o755)
    (root / "etc/containerd.toml").write_text(
        'version = 2\n[plugins."io.containerd.grpc.v1.cri"]\nsandbox_image = "localhost/pause:latest"\n'
        'disable_apparmor = true\ncni = { bin_dir = "/usr/lib/cni" }\n'
    )

    addresses = {"type": "host-local", "subnet": PODS, "routes": [{"dst": "0.0.0.0/0"}]}
    (root / "etc/cni/net.d").mkdir(parents=True, exist_ok=True)
    (root / "etc/cni/net.d/pods.conf").write_text(
        json.dumps({"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "isGateway": True, "ipam": addresses})
    )

    (root / "etc/kubelet.json").write_text(
        json.dumps(
            {
                "apiVersion": "kubelet.config.k8s.io/v1beta1",
                "kind": "KubeletConfiguration",
                "resolvConf": "",
                "clusterDNS": [API],
                "clusterDomain": "cluster.local",
                "makeIPTablesUtilChains": False,
                "evictionHard": {"nodefs.available": "1%"},
                "imageGCHighThresholdPercent": 100,
                "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
                "authorization": {"mode": "AlwaysAllow"},
            }
        )
    )
    return root


def start_guest(cleanup, root):
    step("starting the virtual machine")
    shutil.copy(FOLDER / "kubeconfig", root / "etc")
    run("mkfs.ext4", "-q", "-d", root, FOLDER / "disk", "4G")
    cleanup((FOLDER / "disk").unlink)

    for line in ["tuntap add guest mode tap", "link set guest master cluster up", f"route add {PODS} via {GUEST}"]:
        run("ip", *line.split())

    [kernel] = (root / "boot").glob("vmlinuz-*")
    start(
        cleanup, FOLDER / "guest.log", "qemu-system-x86_64", "-accel", ACCELERATOR, "-cpu", "max", "-smp", "2",
        "-m", "4G", "-nographic", "-no-reboot", "-kernel", kernel,
        "-append", "root=/dev/nvme0n1 rw init=/init console=ttyS0 panic=1 quiet mitigations=off",
        "-drive", f"file={FOLDER}/disk,format=raw,if=none,id=disk,cache=unsafe", "-device", "nvme,drive=disk,serial=1",
        "-netdev", "tap,id=net,ifname=guest,script=no,downscript=no", "-device", "virtio-net-pci,netdev=net",
    )  # fmt: skip

    def is_ready(node):
        return {"Ready": "True"}.items() <= {of["type"]: of["status"] for of in node["status"]["conditions"]}.items()

    wait_until("the kubelet is ready", lambda: any(map(is_ready, get("nodes")["items"])), seconds=600, pause=3)


class Endpoints(threading.Thread):
    """Follows the ready addresses of all services, and publishes them in DNS."""

    def __init__(self, cleanup):
        super().__init__(daemon=True)
        self.slices = {}
        self.hosts = FOLDER / "hosts"
        self.hosts.write_text("")

        options = [
            "--conf-file=",
            "--pid-file=",
            "--no-resolv",
            "--no-hosts",
            "--local=/#/",
            f"--addn-hosts={self.hosts}",
        ]
        self.dns = start(cleanup, FOLDER / "dns.log", "dnsmasq", "--no-daemon", *options)

        watch = "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices?watch=1&timeoutSeconds=7200"
        self.watch = Process("kubectl", "get", f"--raw={watch}", stdout=subprocess.PIPE)
        cleanup(self.watch.kill)
        self.start()

    def run(self):
        for event in map(json.loads, self.watch.stdout):
            metadata = event["object"]["metadata"]
            endpoints = event["object"].get("endpoints") or []
            ready = [of["addresses"][0] for of in endpoints if of["conditions"]["ready"] and event["type"] != "DELETED"]
            self.slices = {**self.slices, metadata["name"]: (metadata["labels"]["kubernetes.io/service-name"], ready)}

            lines = [
                f"{host} {name}.shop.svc.cluster.local\n" for name, hosts in self.slices.values() for host in hosts
            ]
            self.hosts.write_text("".join(lines))
            self.dns.send_signal(signal.SIGHUP)

    def of(self, service):
        return [host for name, hosts in self.slices.values() if name == service for host in hosts]
