"""compose.yaml under a checked load, while containers are stopped or cut off, and brought back."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase

from compose import DockerCompose, NamespaceCompose
from harness import Dialogue, attempt, eventually, run

# Each is in a region of its own.
KEYS = ["apples", "melons", "tomatoes"]
ROUNDS_PER_PHASE = 10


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

    def load_and_break(self):
        self.cluster.up()
        self.flotilla("put", "marker", "end-of-answer")
        self.assertIn("<html", self.cluster.page("scheduler-1"))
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
