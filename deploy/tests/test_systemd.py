"""The .deb, installed in a container whose first process is systemd. A second node runs beside the service."""

import re
import time
import unittest
from pathlib import Path

import database
import machine
from machine import CACHE, PACKAGES
from pykit import attempt, run
from support import Load, connect, start, step, wait_until

CONFIG = "/etc/rondache/rondache.toml"


class Service(unittest.TestCase):
    def boot(self):
        self.root = machine.unpack(machine.debian("systemd", "systemd", "dbus", "procps", "man-db"), CACHE / "systemd")
        self.program = machine.packaged() / "rondache"
        [package] = PACKAGES.glob(f"*_{run('dpkg', '--print-architecture')}.deb")
        run("cp", package, self.root / "root/rondache.deb")

        machine.isolate()
        options = ["--boot", "--register=no", "--keep-unit", "--directory", self.root]
        nspawn = start(self.addCleanup, CACHE / "systemd.log", "systemd-nspawn", *options)
        self.addCleanup(lambda: (nspawn.terminate(), nspawn.wait(120)))

        children = Path(f"/proc/{nspawn.pid}/task/{nspawn.pid}/children").read_text

        def is_systemd(pid):
            return Path(f"/proc/{pid}/comm").read_text() == "systemd\n"

        [first] = wait_until("systemd runs", lambda: list(filter(is_systemd, children().split())))
        self.inside = ["nsenter", "--target", first, "--all", "sh", "-ec"]

        def state():
            return attempt(*self.inside, "systemctl is-system-running").stdout.strip()

        wait_until("it has booted", lambda: state() in ("running", "degraded"))

    def shell(self, line):
        return run(*self.inside, line)

    def property(self, name):
        return self.shell(f"systemctl show --value --property {name} rondache")

    def test_service_starts_reloads_hands_off_and_is_watched(self):
        machine.need_root("mmdebstrap", "systemd-nspawn", "psql")
        self.boot()
        self.shell("dpkg --install /root/rondache.deb && systemctl enable --now rondache")
        self.assertIn("--maxmemory", self.shell("man rondache"))

        exposure = re.search(r"exposure level.*: ([\d.]+)", self.shell("systemd-analyze security rondache"))[1]
        step(f"started; exposure {exposure}")
        self.assertLessEqual(float(exposure), 2.0)
        password = self.shell("cat /etc/rondache/password")

        def maxmemory():
            with connect("127.0.0.1", password=password) as client:
                return client("CONFIG", "GET", "maxmemory")[1]

        self.shell(f"sed -i 's/^#maxmemory/maxmemory/' {CONFIG} && systemctl reload rondache")
        wait_until("the reload applies", lambda: maxmemory() == str(2 << 30))

        self.assertNotEqual(
            attempt(*self.inside, f"echo 'colour = 1' >>{CONFIG}; systemctl reload rondache").returncode, 0
        )
        self.assertEqual(maxmemory(), str(2 << 30))
        self.shell(f"sed -i /colour/d {CONFIG}")

        database.start(self.addCleanup)
        (self.root / "etc/rondache/invalidator.toml").write_text(database.config("127.0.0.1"))
        (self.root / "etc/rondache/invalidator.env").write_text(
            f"PGPASSWORD={database.PASSWORD}\nREDISCLI_AUTH={password}\n"
        )
        self.shell("chmod 600 /etc/rondache/invalidator.env && systemctl enable --now rondache-invalidator")
        with connect("127.0.0.1", password=password) as client:
            database.check_invalidation(client)

        # Without replicas, only a handoff saves the keys.
        with connect("127.0.0.1", password=password) as client:
            client("CONFIG", "SET", "replicas", 0)
        secrets = [f"--requirepass={password}", f"--cluster-secret-file={self.root}/etc/rondache/cluster-secret"]
        options = ["--port=6380", "--join=127.0.0.1", f"--dir={self.root}/root"]
        start(self.addCleanup, CACHE / "beside.log", self.program, *options, *secrets)
        wait_until("both are members", lambda: self.property("StatusText") == "live members: 2; healthy")

        load = Load(lambda: ["127.0.0.1"], password, port=6380)
        self.addCleanup(load.stop)
        wait_until("there are keys", lambda: len(load.written) > 100)

        self.shell("systemctl stop rondache")
        self.assertEqual(self.property("Result"), "success")
        load.check("stopped")

        self.shell("systemctl start rondache")
        load.check("started again")
        load.stop()

        frozen = self.property("MainPID")
        began = time.monotonic()
        self.shell(f"kill -STOP {frozen}")
        wait_until(
            "it is replaced",
            lambda: self.property("MainPID") not in (frozen, "0") and self.property("SubState") == "running",
        )
        step(f"the watchdog has replaced a frozen node after {time.monotonic() - began:.0f} s")

        self.shell(
            "dpkg --purge rondache && test ! -e /etc/rondache/password && ! systemctl is-active rondache-invalidator"
        )
        self.assertEqual(self.property("ActiveState"), "inactive")


if __name__ == "__main__":
    unittest.main()
