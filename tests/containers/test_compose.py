"""compose.yaml under a checked load, while containers are stopped or cut off, and brought back."""

import http.client
import json
import os
import shutil
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase

from harness import (CHECKOUT, Dialogue, attempt, base_image, clean_up, eventually, packages, require, run,
                     temporary_directory)

# Each is in a region of its own.
KEYS = ["apples", "melons", "tomatoes"]
ROUNDS_PER_PHASE = 10


class Writer:
    """A client that stays connected through all faults, and is the only one to write its keys."""

    def __init__(self, container, key):
        self.shell = Dialogue(container, "flotilla --timeout 2m shell")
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


class Compose(TestCase):
    def setUp(self):
        image = base_image()
        program = ["docker", "compose"]
        if attempt(*program, "version").returncode != 0:
            program = [require("Docker Compose", "sh", "-c", "command -v docker-compose")]
        directory = temporary_directory()
        for name in ["Dockerfile", ".dockerignore", "compose.yaml"]:
            shutil.copy(CHECKOUT / name, directory)
        shutil.copytree(packages(), directory / "target/package")
        project = f"flotilla-test-{uuid.uuid4().hex[:8]}"
        self.network = f"{project}_default"
        environment = {**os.environ, "FLOTILLA_STAGE": "prebuilt", "FLOTILLA_BASE_IMAGE": image,
                       "FLOTILLA_PAGE_PORT": "0", "COMPOSE_HTTP_TIMEOUT": "600"}
        self.compose = lambda *args: run(*program, "-p", project, *args, cwd=directory, env=environment)
        # The names of absent containers are not looked up outside the test.
        services = {name: {"dns": "127.0.0.1"} for name in self.compose("config", "--services").split()}
        (directory / "compose.override.yaml").write_text(json.dumps({"services": services}))
        clean_up(self, lambda: self.compose("down", "--timeout=0", "--volumes", "--rmi=local"))

    def up(self):
        self.compose("up", "-d")
        self.client = self.compose("ps", "-q", "client")

    def flotilla(self, *args):
        return run("docker", "exec", self.client, "flotilla", "--timeout=1m", *args)

    def leaders(self):
        """Waits until the cluster is healthy. Returns the containers of the leading scheduler and
        of the store that leads most regions, by service."""
        def find():
            status = json.loads(self.flotilla("status", "-o", "json"))
            self.assertEqual([member["reachable"] for member in status["schedulers"]], [True] * 3)
            self.assertEqual(len(status["stores"]), 3)
            store = max(status["stores"], key=lambda store: store["leaders"])
            scheduler = max(status["schedulers"], key=lambda member: member["leads"])
            return scheduler["name"], store["address"].split(":")[0]

        return {service: self.compose("ps", "-q", service) for service in eventually(find)}

    def wait_for_progress(self, writers):
        def has_reached(writer, goal):
            if writers[writer].done():
                raise RuntimeError(f"the writer of {writer.key} has failed") from writers[writer].exception()
            self.assertGreaterEqual(writer.committed, goal)

        for writer, goal in [(writer, writer.rounds + ROUNDS_PER_PHASE) for writer in writers]:
            eventually(lambda: has_reached(writer, goal))

    def wait_for_absence(self):
        def check():
            done = attempt("docker", "exec", self.client, "flotilla", "status")
            self.assertEqual(done.returncode, 7, done)

        eventually(check)

    def inject_faults(self, writers):
        self.wait_for_progress(writers)
        stopped = self.leaders().values()
        run("docker", "stop", "-t", "60", *stopped)
        self.assertEqual(run("docker", "wait", *stopped).split(), ["0", "0"], "SIGTERM ends them cleanly")
        self.wait_for_absence()
        self.wait_for_progress(writers)
        run("docker", "start", *stopped)

        cut_off = self.leaders()
        for container in cut_off.values():
            run("docker", "network", "disconnect", self.network, container)
        self.wait_for_absence()
        self.wait_for_progress(writers)
        # In this order they usually get each other's IP address.
        for service, container in reversed(cut_off.items()):
            run("docker", "network", "connect", "--alias", service, self.network, container)
        self.leaders()
        self.wait_for_progress(writers)

    def load_and_break(self):
        self.up()
        self.flotilla("put", "marker", "end-of-answer")
        page = http.client.HTTPConnection(self.compose("port", "scheduler-1", "2379"), timeout=60)
        self.addCleanup(page.close)
        page.request("GET", "/")
        self.assertIn(b"<html", page.getresponse().read())
        for boundary in ["g", "p"]:
            eventually(lambda: self.flotilla("region", "split", boundary))

        writers, stop, pool = [Writer(self.client, key) for key in KEYS], threading.Event(), ThreadPoolExecutor()
        running = {writer: pool.submit(writer.run, stop) for writer in writers}
        try:
            self.inject_faults(running)
            stop.set()
            for outcome in running.values():
                outcome.result()
        finally:
            for writer in writers:
                writer.shell.close()
        eventually(lambda: self.flotilla("region", "check", "--all"))

        # The data are on the volumes.
        self.compose("down", "--timeout=0")
        self.up()
        for writer in writers:
            self.assertEqual(eventually(lambda: self.flotilla("get", writer.key)), writer.appended)

    def test_containers_are_stopped_and_cut_off_under_load(self):
        try:
            self.load_and_break()
        except Exception:
            print(self.compose("logs", "--no-color", "--tail=15"))
            raise
