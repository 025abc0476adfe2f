"""Starts nodes and instances of the shop, plays the visitors, and counts the database's queries."""

import contextlib
import http.client
import itertools
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlencode

from pykit import ROOT, Cluster, Process, wait_for

BUILD = Path(os.environ.get("TEST_SPRING_BUILD", ROOT / "target/spring/boot-4"))
NODE_CONFIG = f"--config={ROOT / 'examples/spring/rondache.toml'}"
# These options favour a quick start over speed.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xms128m", "-Xmx256m"]
JAVA += ["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote", "-XX:CompileThresholdScaling=5"]
PATIENCE_S = 240
VISITORS_PER_INSTANCE = 50
LOGINS = 20

cold_products = itertools.count(1)


class Instance(Process):
    """One process of the shop."""

    def __init__(self, name, *settings, folders=("classes",)):
        self.log = BUILD / f"{name}.log"
        self.port = None

        class_path = ":".join(str(BUILD / folder) for folder in [*folders, "dependency/*"])
        super().__init__(*JAVA, "-cp", class_path, "shop.Shop", "--server.port=0", *settings, log=self.log)

    def wait_until_ready(self):
        def has_started():
            assert self.poll() is None, self.log.read_text()
            return b"Started Shop" in self.log.read_bytes()

        wait_for("the shop has started", has_started, PATIENCE_S)
        self.port = int(re.search(r"Tomcat started on port (\d+)", self.log.read_text())[1])

    def get(self, path, **query):
        return Visitor().request(self, "GET", path, **query)


class PageError(Exception):
    """The shop has replied with an error."""


class Visitor:
    """A browser with its session cookie."""

    def __init__(self, cookie=""):
        self.cookie = cookie

    def request(self, instance, method, path, **query):
        url = f"{path}?{urlencode(query)}" if query else path
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", instance.port, PATIENCE_S)) as connection:
            connection.request(method, url, headers={"Cookie": self.cookie})
            response = connection.getresponse()
            try:
                body = response.read().decode()
            except http.client.IncompleteRead as error:
                raise PageError(f"{instance.log.stem}: {method} {path}: aborted") from error

        if response.status >= 400:
            raise PageError(f"{instance.log.stem}: {method} {path}: {response.status}")
        self.cookie = response.getheader("Set-Cookie", self.cookie).split(";")[0]
        return body

    def submit(self, instance, method, path, **fields):
        form = self.request(instance, "GET", "/login")
        token = re.search(r'name="_csrf"[^>]* value="([^"]+)"', form)[1]
        self.request(instance, method, path, _csrf=token, **fields)

    def log_in(self, instance):
        # The form begins a session, and the login gives it a new ID. For that Spring Session sends RENAME.
        self.submit(instance, "POST", "/login", username="ada", password="lovelace")

    def is_logged_in(self, instance):
        return Visitor(self.cookie).request(instance, "GET", "/account") == "Hello, ada"


def count_queries(instances):
    return sum(int(instance.get("/queries")) for instance in instances)


def stampede(instances, path="/products", visitors=VISITORS_PER_INSTANCE):
    """Asks all instances at once for a product that is not cached. Returns the number of queries."""
    product = next(cold_products)
    before = count_queries(instances)

    with ThreadPoolExecutor(len(instances) * visitors) as pool:
        pages = set(pool.map(lambda instance: instance.get(f"{path}/{product}"), instances * visitors))

    assert pages == {f'{{"id":{product},"cents":990}}'}, pages
    return count_queries(instances) - before


def count_logins(instances, attempts):
    """Logs in at each instance in turn. Returns the number of logins that all instances then accept."""
    logins = 0
    for instance in itertools.islice(itertools.cycle(instances), attempts):
        with contextlib.suppress(PageError):
            visitor = Visitor()
            visitor.log_in(instance)
            logins += all(map(visitor.is_logged_in, instances))
    return logins


def report(instances):
    yield f"{count_logins(instances, LOGINS)} of {LOGINS} logins hold at all instances."

    # A new JVM is so slow that its first visitors would hardly overlap.
    stampede(instances, "/unprotected", visitors=1)

    yield f"{len(instances) * VISITORS_PER_INSTANCE} visitors ask for a product that is not cached."
    yield f"  Queries with Spring's RedisCache: {stampede(instances, '/unprotected')}"
    yield f"  Queries with RondacheCache:       {stampede(instances)}"


def main():
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    with contextlib.suppress(KeyboardInterrupt), Cluster(NODE_CONFIG) as cluster:
        print("Starting three nodes, and three instances of the shop.", flush=True)
        instances = [
            cluster.enter_context(Instance(f"shop-{number}", f"--spring.data.redis.port={node.port}"))
            for number, node in enumerate(cluster.add(3), 1)
        ]
        for instance in instances:
            instance.wait_until_ready()

        print(*report(instances), sep="\n")
        print(f"Open http://127.0.0.1:{instances[0].port}/account as ada, with the password lovelace.", flush=True)
        signal.pause()


if __name__ == "__main__":
    main()
