"""What a case works with: processes, a cluster, and a directory in the bucket that it reaches through a relay."""

import copy
import json
import os
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from commands import Process
from flotilla_cluster import Cluster
from polling import wait_until
from relay import Relay
from seaweed import BUCKET, S3Server, clean_environment

FLOTILLA = os.environ.get("FLOTILLA_BIN", "flotilla")
# The short outage is longer than all time limits of small calls, and than the time for taking over a lease.
OUTAGE_SECONDS = 180 if "--long" in sys.argv else 20


class Case:
    """Everything that it starts ends with `stack`."""

    def __init__(self, name: str, s3: S3Server, stack: ExitStack) -> None:
        self.s3 = s3
        self.stack = stack
        self.processes: list[Process] = []
        self.prefix = f"{name}/"
        self.url = f"s3://{BUCKET}/{name}"
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flotilla-backups-")))
        stack.push(self.show_messages)
        self.relay = Relay(s3.port)
        stack.callback(self.relay.close)
        self.environment = {**clean_environment(), **s3.variables(), "FLOTILLA_TIMEOUT": "1m"}
        self.environment["AWS_ENDPOINT_URL"] = f"http://{self.relay.address}"

    def show_messages(self, failure: object, *_: object) -> None:
        """After a failure, prints the last messages of the backup commands that have not succeeded."""
        for process in self.processes:
            if failure and process.child.returncode and " backup " in process.name:
                print(f"{process.name}:\n{process.stderr()[-1000:]}", flush=True)

    def copy(self) -> Case:
        """The same case with variables of its own."""
        other = copy.copy(self)
        other.environment = dict(self.environment)
        return other

    def spawn(self, command: list[str], variables: dict[str, str]) -> Process:
        process = Process(command, {**self.environment, **variables}, self.directory)
        self.stack.callback(process.kill)
        self.processes.append(process)
        return process

    def start(self, *args: str, **variables: str) -> Process:
        return self.spawn([FLOTILLA, *args], variables)

    def json(self, *args: str, **variables: str) -> Any:
        return json.loads(self.start("--output=json", *args, **variables).ends())

    def new_cluster(self, mebibytes: int = 0, value_bytes: int = 16384) -> None:
        """Later commands use this cluster, which has that much raw data."""
        self.environment["FLOTILLA_ENDPOINTS"] = self.stack.enter_context(Cluster(nodes=1)).endpoint
        if mebibytes:
            self.start("load", f"--generate={(mebibytes << 20) // value_bytes}", f"--value-bytes={value_bytes}").ends()

    def follow(self, **variables: str) -> Process:
        follower = self.start("backup", "follow", self.url, **variables)
        wait_until("the follower has a base", lambda: follower.has_said("following"))
        return follower

    def check_progress(self, follower: Process) -> None:
        """Writes a new key, and waits until the backup has it."""
        key = f"new/{time.monotonic_ns()}"
        self.start("--txn", "put", key, "value").ends()

        def has_key() -> bool:
            assert follower.is_running(), follower.stderr()
            return bool(self.json("backup", "verify", self.url, "--prefix", key)["transactional"]["keys"])

        wait_until("the backup has a new key", has_key, interval=3)
