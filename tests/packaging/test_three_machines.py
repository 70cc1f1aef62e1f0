"""The README's nodes on three machines, under a checked load: a power-off, a rolling restart and a replacement."""

import base64
import json
import os
import re
import shlex
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from unittest import TestCase, mock

import machines
from harness import CHECKOUT, WAIT_SECONDS_MAX, documented, eventually, require, run, skip_without, temporary_directory

# The lab's machines get the addresses that the README prints. They have no route to any other host.
README_NETWORK = "10.0.0"
ROUND_TRIP_MILLISECONDS = 2
# The second key begins a region of its own.
KEYS = ["apples", "melons"]
FILES = ["ca.pem", "shop.pem", "shop.key"]
WRITES_PER_PHASE = 10
WRITE_PAUSE_SECONDS = 0.1


def binary():
    return Path(os.environ["FLOTILLA_BIN"]).resolve()


def exported_token():
    """A machine of the lab inherits no variables, so each command gets this one as an argument of `env`."""
    return f"FLOTILLA_TOKEN={os.environ['FLOTILLA_TOKEN']}"


class Node:
    """A machine with its line of the README, which runs in a directory of its own."""

    def __init__(self, machine, line):
        self.machine = machine
        self.arguments = shlex.split(line.removeprefix("flotilla "))
        self.address = self.option("--addr")
        self.url = f"https://{self.address}"
        self.directory = temporary_directory()

    def option(self, name):
        return self.arguments[self.arguments.index(name) + 1]

    def start(self):
        command = ["env", "--chdir", self.directory, exported_token(), binary(), *self.arguments]
        self.program = self.machine.start("node", command)

    def stop(self):
        """Fails unless SIGTERM ends the node with the exit code 0."""
        self.program.process.terminate()
        self.program.output()


class Writer:
    """A client that stays connected through all faults, and appends the number of each write to its key."""

    def __init__(self, shell, key):
        self.shell = shell
        self.key = key
        self.writes = 0
        self.acknowledged = ""

    def run(self, stop):
        while not stop.wait(WRITE_PAUSE_SECONDS):
            suffix = f"{self.writes},"
            length = self.shell.ask(f"append {self.key} {suffix}")
            self.acknowledged += suffix
            assert length == str(len(self.acknowledged)), f"a write before {suffix} is lost or applied twice: {length}"
            self.writes += 1


class ThreeMachines(TestCase):
    def setUp(self):
        require("iproute2", "ip", "-Version")
        skip_without("root and network namespaces", "unshare", "--net", "ip", "tuntap", "add", "mode", "tun")
        require("curl", "curl", "--version")
        export, *lines, self.init, create = [line for line, _ in documented("README.md", "Run it on three machines")]
        lines += re.findall(r"`(flotilla node .* --replace .*)`", (CHECKOUT / "docs/operate/nodes.md").read_text())
        self.enterContext(mock.patch.dict(os.environ, PATH=f"{binary().parent}:{os.environ['PATH']}"))
        os.environ["FLOTILLA_TOKEN"] = run("bash", "-c", export)
        self.certs = temporary_directory() / "certs"
        run("bash", "-c", create, cwd=self.certs.parent)
        self.cleanup = ExitStack()
        self.addCleanup(self.cleanup.close)
        self.logs = temporary_directory()
        with mock.patch.object(machines, "NETWORK", README_NETWORK):
            lab = machines.running_lab(["first", "second", "third", "fourth", "client"], self.logs)
            self.lab = self.cleanup.enter_context(lab)
        self.lab.set_round_trip(ROUND_TRIP_MILLISECONDS)
        *servers, self.client = self.lab.machines
        *self.nodes, self.successor = [Node(machine, line) for machine, line in zip(servers, lines, strict=True)]
        self.flotilla = [binary(), "--endpoints", self.nodes[0].option("--join"), "--timeout=50s"]

    def on_client(self, *command):
        try:
            return self.client.run(["env", exported_token(), *command]).strip()
        except machines.LabError as error:
            raise AssertionError(error) from None

    def wait_until_ready(self, node):
        eventually(self.on_client, "curl", "--fail", "--max-time", "5", f"http://{node.address}/readyz")

    def check_members(self):
        """Expects good health, and exactly one store and scheduler for each node. Returns the leading node."""
        status = json.loads(self.on_client(*self.flotilla, "status", "-o", "json"))
        stores = [store["address"] for store in status["stores"]]
        self.assertCountEqual(stores, [node.address for node in self.nodes])
        schedulers = [(member["client_urls"], member["state"]) for member in status["schedulers"]]
        self.assertCountEqual(schedulers, [([node.url], "voter") for node in self.nodes])
        leader = max(status["schedulers"], key=lambda member: member["leads"])
        return next(node for node in self.nodes if node.url in leader["client_urls"])

    def check_program(self):
        """The README's certificate opens its prefix to a client of etcd's API, and nothing else."""
        tls = [f"--{flag} {self.certs}/{file}" for flag, file in zip(["cacert", "cert", "key"], FILES, strict=True)]
        curl = ["curl", "--silent", *shlex.split(" ".join(tls)), f"{self.nodes[0].url}/v3/kv/put", "-d"]
        within, outside = ({"key": base64.b64encode(key).decode()} for key in [b"shop/k", b"k"])
        eventually(lambda: self.assertIn("revision", self.on_client(*curl, json.dumps(within))))
        self.assertIn("permission denied", self.on_client(*curl, json.dumps(outside)))

    def start_load(self):
        eventually(self.on_client, *self.flotilla, "region", "split", KEYS[1])
        pool = self.cleanup.enter_context(ThreadPoolExecutor())
        self.stop_load = threading.Event()
        self.cleanup.callback(self.stop_load.set)
        self.writers = {}
        for key in KEYS:
            command = ["env", exported_token(), *self.flotilla, "shell"]
            shell = self.cleanup.enter_context(self.client.running(key, command))
            writer = Writer(shell, key)
            self.writers[writer] = pool.submit(writer.run, self.stop_load)

    def wait_for_writes(self):
        def has_reached(writer, goal):
            if self.writers[writer].done():
                raise RuntimeError(f"the writer of {writer.key} has failed") from self.writers[writer].exception()
            self.assertGreaterEqual(writer.writes, goal)

        goals = {writer: writer.writes + WRITES_PER_PHASE for writer in self.writers}
        for writer, goal in goals.items():
            eventually(has_reached, writer, goal)

    def interrupt_power(self, node):
        self.lab.power_off(node.machine)
        self.wait_for_writes()
        self.lab.power_on(node.machine)
        node.start()
        self.wait_until_ready(node)

    def restart_one_at_a_time(self):
        for node in self.nodes:
            node.stop()
            self.wait_for_writes()
            node.start()
            self.wait_until_ready(node)

    def replace_lost_machine(self):
        [lost] = [node for node in self.nodes if node.address == self.successor.option("--replace")]
        self.lab.power_off(lost.machine)
        self.nodes.remove(lost)
        self.wait_for_writes()
        self.successor.start()
        self.nodes.append(self.successor)
        self.wait_until_ready(self.successor)
        eventually(self.check_members)

    def check_data(self):
        self.stop_load.set()
        for writer, outcome in self.writers.items():
            outcome.result(WAIT_SECONDS_MAX)
            self.assertEqual(self.on_client(*self.flotilla, "get", writer.key), writer.acknowledged)

    def load_and_break(self):
        for node in self.nodes:
            node.start()
        self.on_client(*shlex.split(self.init))
        for node in self.nodes:
            self.wait_until_ready(node)
        self.check_program()
        self.start_load()
        self.wait_for_writes()
        self.interrupt_power(eventually(self.check_members))
        self.restart_one_at_a_time()
        self.replace_lost_machine()
        # Without the first machine, every majority needs the new one.
        self.interrupt_power(self.nodes[0])
        eventually(self.check_members)
        self.check_data()

    def test_writes_go_on_and_take_effect_once(self):
        try:
            self.load_and_break()
        except Exception:
            for log in sorted(self.logs.glob("node@*.log")):
                print(log.name, log.read_text(errors="replace"), sep="\n")
            raise
