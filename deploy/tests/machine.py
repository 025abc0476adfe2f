"""Lets the tests run as root on a Debian machine without a Docker engine, a registry, or systemd as process 1.

Base systems come from mmdebstrap. What is made once stays in target/deploy. Containers and guests run in namespaces of
the test's own, where they reach only each other.
"""

import ctypes
import os
import platform
import shutil
import unittest
from pathlib import Path

from pykit import TARGET, attempt, need, run
from support import DEPLOY, step

CACHE = TARGET / "deploy"
PACKAGES = TARGET / "packages"
IMAGE = "rondache:0.4.0"
CLONE_NEWNS = 0x20000
CLONE_NEWNET = 0x40000000


def need_root(*programs):
    if os.geteuid() != 0:
        step("SKIPPED: needs root")
        raise unittest.SkipTest("needs root")
    need(*programs)
    CACHE.mkdir(parents=True, exist_ok=True)


def packaged():
    """The folder with the static program for this machine."""
    folder = PACKAGES / platform.machine()
    assert (folder / "rondache").exists(), f"run this first: deploy/packages/build {platform.machine()}"
    return folder


def debian(name, *packages):
    """An archive of a minimal Debian with these packages."""
    archive = CACHE / f"{name}.tar"
    draft = CACHE / "draft.tar"
    if not archive.exists():
        step(f"making the system '{name}'")
        run("mmdebstrap", "--variant=minbase", *(f"--include={package}" for package in packages), "bookworm", draft)
        draft.rename(archive)
    return archive


def unpack(archive, folder):
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    run("tar", "--extract", "--file", archive, "--directory", folder)
    return folder


def use_podman():
    (CACHE / "containers.conf").write_text(
        '[containers]\ncgroups = "disabled"\ndefault_ulimits = []\nlog_driver = "k8s-file"\n'
        f'[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\ntmp_dir = "{CACHE}/podman"\n'
        f'[network]\nnetwork_backend = "netavark"\nnetwork_config_dir = "{CACHE}/networks"\n'
    )
    (CACHE / "storage.conf").write_text(
        f'[storage]\ndriver = "overlay"\ngraphroot = "{CACHE}/images"\nrunroot = "/run/rondache-tests"\n'
    )
    os.environ.update(
        CONTAINERS_CONF=str(CACHE / "containers.conf"), CONTAINERS_STORAGE_CONF=str(CACHE / "storage.conf")
    )


def import_image(name, archive, *changes):
    if attempt("podman", "image", "exists", name).returncode != 0:
        run("podman", "import", *(f"--change={change}" for change in changes), archive(), name)


def build_image():
    """Builds the Dockerfile around the packaged program."""
    use_podman()
    import_image("localhost/base", lambda: debian("base"), "ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin")

    step("building the image")
    arguments = [
        "--build-arg=BASE=localhost/base",
        "--build-arg=RUST=localhost/base",
        f"--build-context=binary={packaged()}",
    ]
    options = ["--isolation=chroot", "--format=docker", "--layers", f"--tag={IMAGE}"]
    run("podman", "build", *options, *arguments, "--file", DEPLOY / "image/Dockerfile", DEPLOY.parent)


def isolate():
    """Moves this process into a network and mounts of its own."""
    assert ctypes.CDLL(None).unshare(CLONE_NEWNS | CLONE_NEWNET) == 0, "cannot make namespaces"
    run("mount", "--make-rprivate", "/")
    run("ip", "link", "set", "lo", "up")
    # crun refuses a machine that has both versions of cgroups.
    if Path("/sys/fs/cgroup/unified").is_mount():
        run("umount", "/sys/fs/cgroup/unified")
