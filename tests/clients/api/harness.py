"""The cluster that the tests share, a running driver, and the base of the tests. drivers/README.md has the protocol."""

import functools
import json
import os
import queue
import subprocess
import threading
import time
import unittest
from pathlib import Path

from packages import driver_program
from playground import Playground
from polling import SECONDS_MAX

SEED = int(os.environ.get("SEED", "1"))
# The timeout of a client whose calls are meant to succeed.
TIMEOUT_SECONDS = 60
# A client sends a call again after this time, which a busy machine may exceed.
FIRST_ATTEMPT_SECONDS = 2
LOG_LINES = 15
# The fields that a request has even if they are not used.
DEFAULTS = {
    "scan": {"reverse": False, "limit": None, "keys_only": False, "at": None},
    "watch": {"after": None},
}


@functools.cache
def cluster():
    """Returns three nodes, which run until the suite ends. A test that stops one starts it again."""
    return Playground(nodes=3)


def control(verb, node):
    """Runs a verb of `flotilla playground` for the node with this index."""
    [name] = [one["name"] for one in cluster().report["processes"] if one["address"] == cluster().endpoints[node]]
    cluster().flotilla("playground", verb, name)


def logs_behind(answer):
    """Returns the ends of the nodes' logs if an error may mean that the cluster does not serve. They end with it."""
    if answer["error"] not in ("Unavailable", "UnknownOutcome"):
        return ""
    logs = [(one["address"], Path(one["log"]).read_text().splitlines()) for one in cluster().report["processes"]]
    return "".join(f"\n{address}: {line}" for address, lines in logs for line in lines[-LOG_LINES:])


def split(key):
    cluster().flotilla("region", "split", "--txn", key.decode())


def timestamp(at):
    return int(at.partition("@")[0])


def step(op, **fields):
    defaults = {name: value for name, value in DEFAULTS.get(op, {}).items() if name != "at"}
    return {"op": op, **defaults, **fields}


def decoded(row):
    """Converts a driver's row to a tuple of bytes, and a version if it has one."""
    if row is None:
        return None
    key, value, *version = row
    return bytes.fromhex(key), None if value is None else bytes.fromhex(value), *map(int, version)


class Driver:
    """A client in a process of its own. Bytes in requests are sent as hex."""

    def __init__(self, client, endpoints, timeout=TIMEOUT_SECONDS, **variables):
        variables |= {"ENDPOINTS": ",".join(endpoints), "TIMEOUT_SECONDS": str(timeout)}
        pipe = subprocess.PIPE
        self.process = subprocess.Popen([driver_program(client)], stdin=pipe, stdout=pipe, env=os.environ | variables)
        self.lines = queue.SimpleQueue()
        # Whether the last request took so long that the client may have sent a call again.
        self.was_slow = False
        threading.Thread(target=self.read_lines, daemon=True).start()

    def read_lines(self):
        with self.process.stdout as lines:
            for line in lines:
                self.lines.put(line)
        self.lines.put(None)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()

    def exchange(self, message):
        began = time.monotonic()
        self.process.stdin.write(json.dumps(message, default=bytes.hex).encode() + b"\n")
        self.process.stdin.flush()
        line = self.lines.get(timeout=SECONDS_MAX)
        self.was_slow = time.monotonic() - began >= FIRST_ATTEMPT_SECONDS
        assert line, f"the driver has ended with the code {self.process.wait()}"
        return json.loads(line)

    def attempt(self, op, **fields):
        """Returns the answer, which may be an error."""
        return self.exchange({"op": op, **DEFAULTS.get(op, {}), **fields})

    def call(self, op, **fields):
        answer = self.attempt(op, **fields)
        assert "error" not in answer, f"{op} {str(fields)[:1000]}: {answer}{logs_behind(answer)}"
        return answer

    def value(self, key):
        row = decoded(self.call("get", key=key)["row"])
        return row and row[1]

    def scan(self, keys, **fields):
        return [decoded(row) for row in self.call("scan", range=keys, **fields)["rows"]]

    def fill(self, values):
        return self.call("transact", steps=[step("put", key=key, value=value) for key, value in values.items()])

    def changes(self, until):
        """Returns the watch's changes up to a version, and checks that its batches have whole commits, in order."""
        changes, reached = [], 0
        for batch in self.call("changes", until=str(until))["batches"]:
            rows = [decoded(row) for row in batch["changes"]]
            versions = [version for _, _, version in rows]
            assert versions == sorted(versions), f"a batch is out of order: {versions}"
            assert reached <= timestamp(batch["at"]), f"{batch['at']} follows {reached}"
            assert all(reached < version <= timestamp(batch["at"]) for version in versions), (reached, batch["at"])
            changes += rows
            reached = timestamp(batch["at"])
        return changes


class Case(unittest.TestCase):
    """`run` makes a subclass for each client. A test's keys begin with `prefix`."""

    client = None
    maxDiff = 2000

    @functools.cached_property
    def prefix(self):
        return f"{self.client}/{self._testMethodName}/".encode()

    def keys(self, names):
        return [self.prefix + name.encode() for name in names.split()]

    def driver(self, endpoints=None, **options):
        return self.enterContext(Driver(self.client, endpoints or cluster().endpoints, **options))

    def assert_error(self, answer, error, key=None):
        self.assertEqual((answer.get("error"), answer.get("key")), (error, key and key.hex()), str(answer)[:1000])
        self.assertTrue(answer["message"])

    def assert_refused(self, driver, op, **fields):
        """After a copy without a reply, a refusal rightly leaves the outcome unknown."""
        answer = driver.attempt(op, **fields)
        if not (driver.was_slow and answer.get("error") == "UnknownOutcome"):
            self.assert_error(answer, "Refused")
