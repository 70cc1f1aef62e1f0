"""compose.yaml under a checked load, while containers are stopped or cut off, and brought back."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase

from compose import DockerCompose, NamespaceCompose
from harness import Dialogue, attempt, eventually, packages, run

# Each is in a region of its own.
KEYS = ["apples", "melons", "tomatoes"]
ROUNDS_PER_PHASE = 10
CURL = ["curl", "--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "60"]


def call_grpc(on_host, url, fields):
    """Makes a unary call whose request has short texts, by field number. Returns the response as text."""
    message = "".join(f"{number << 3 | 2:c}{len(text):c}{text}" for number, text in fields.items())
    options = ["--http2-prior-knowledge", "-H", "content-type: application/grpc", "--data-binary", "@-"]
    return run(*on_host, *CURL, *options, url, input=f"\0\0\0\0{len(message):c}{message}", errors="replace")


class Writer:
    """A client that stays connected through all faults, and is the only one to write its keys."""

    def __init__(self, cluster, key):
        self.shell = Dialogue(cluster.exec("client", "sh", "-c", "exec flotilla --timeout 2m shell 2>&1"))
        self.key, self.rounds, self.appended, self.committed = key, 0, "", 0
        # Skips the greeting.
        self.ask("")

    def ask(self, command):
        return self.shell.ask(f"{command}\nget marker", "end-of-answer")[0]

    def append(self, number):
        self.appended += f"{number},"
        length, value = self.ask(f"append {self.key} {number},"), self.ask(f"get {self.key}")
        assert (length, value) == (str(len(self.appended)), self.appended), (number, length, value)

    def transact(self, number):
        keys = [f"{region}/{self.key}" for region in KEYS]
        outcome = self.ask("txn " + " ".join(f"'put {key} {number}'" for key in keys))
        read = self.ask(f"mget {' '.join(keys)} --at now")
        values = [line.split("\t")[-1] for line in read.splitlines()]
        # The locks of a transaction may expire during a fault. Then it fails as a whole.
        allowed = [number, self.committed] if "error" in outcome else [number]
        assert values in [[str(value)] * len(keys) for value in allowed], (number, outcome, read)
        self.committed = int(values[0])

    def run(self, stop):
        while not stop.wait(0.02):
            self.rounds += 1
            self.append(self.rounds)
            self.transact(self.rounds)


class Faults:
    """What holds however compose.yaml is run. `runner` is a class of the module `compose`."""

    def flotilla(self, *args):
        return run(*self.cluster.exec("client", "flotilla", "--timeout=1m", *args))

    def leaders(self):
        """Waits until the cluster is healthy. Returns the services of the leading scheduler and
        of the store that leads most regions."""

        def find():
            status = json.loads(self.flotilla("status", "-o", "json"))
            self.assertEqual([member["reachable"] for member in status["schedulers"]], [True] * 3)
            self.assertEqual(len(status["stores"]), 3)
            store = max(status["stores"], key=lambda store: store["leaders"])
            scheduler = max(status["schedulers"], key=lambda member: member["leads"])
            return scheduler["name"], store["address"].split(":")[0]

        return eventually(find)

    def wait_for_progress(self, writers):
        def has_reached(writer, goal):
            if writers[writer].done():
                raise RuntimeError(f"the writer of {writer.key} has failed") from writers[writer].exception()
            self.assertGreaterEqual(writer.committed, goal)

        for writer, goal in [(writer, writer.rounds + ROUNDS_PER_PHASE) for writer in writers]:
            eventually(has_reached, writer, goal)

    def wait_for_absence(self):
        def check():
            done = attempt(*self.cluster.exec("client", "flotilla", "status"))
            self.assertEqual(done.returncode, 7, done)

        eventually(check)

    def inject_faults(self, writers):
        self.wait_for_progress(writers)
        stopped = self.leaders()
        self.assertEqual(self.cluster.stop(stopped), [0, 0], "SIGTERM ends them cleanly")
        self.wait_for_absence()
        self.wait_for_progress(writers)
        for service in stopped:
            self.cluster.start(service)

        cut_off = self.leaders()
        for service in cut_off:
            self.cluster.disconnect(service)
        self.wait_for_absence()
        self.wait_for_progress(writers)
        # In this order they usually get each other's IP address.
        for service in reversed(cut_off):
            self.cluster.connect(service)
        self.leaders()
        self.wait_for_progress(writers)

    def use_from_the_host(self):
        with self.cluster.published("scheduler-1", 2379) as (address, on_host):
            self.assertIn("<html", run(*on_host, *CURL, address))
            flotilla = [*on_host, packages() / "flotilla", "--timeout=1m", "--endpoints", address]
            run(*flotilla, "put", "visitor", "from-the-host")
            self.assertEqual(self.flotilla("get", "visitor"), "from-the-host")
            self.assertIn("from-the-host", call_grpc(on_host, f"{address}/tikvpb.Tikv/RawGet", {2: "visitor"}))
            self.assertIn("gateway\tgateway:23790\t", eventually(run, *flotilla, "status"))
        with self.cluster.published("gateway", 23790) as (address, on_host):
            call_grpc(on_host, f"{address}/etcdserverpb.KV/Put", {1: "visitor", 2: "by-etcd"})
            self.assertIn("by-etcd", call_grpc(on_host, f"{address}/etcdserverpb.KV/Range", {1: "visitor"}))

    def load_and_break(self):
        self.cluster.up()
        self.flotilla("put", "marker", "end-of-answer")
        self.use_from_the_host()
        for boundary in ["g", "p"]:
            eventually(self.flotilla, "region", "split", boundary)

        writers, stop, pool = [Writer(self.cluster, key) for key in KEYS], threading.Event(), ThreadPoolExecutor()
        running = {writer: pool.submit(writer.run, stop) for writer in writers}
        try:
            self.inject_faults(running)
            stop.set()
            for outcome in running.values():
                outcome.result()
        finally:
            for writer in writers:
                writer.shell.close()
        eventually(self.flotilla, "region", "check", "--all")

        # The data are on the volumes.
        self.cluster.down()
        self.cluster.up()
        for writer in writers:
            self.assertEqual(eventually(self.flotilla, "get", writer.key), writer.appended)

    def test_containers_are_stopped_and_cut_off_under_load(self):
        self.cluster = self.runner(self)
        try:
            self.load_and_break()
        except Exception:
            print(self.cluster.logs())
            raise


class InDocker(Faults, TestCase):
    runner = DockerCompose


class InNamespaces(Faults, TestCase):
    runner = NamespaceCompose
