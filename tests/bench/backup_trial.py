"""The steps of the benchmark of backups: clusters, loads, followers and restores."""

import json
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from flotilla_cluster import Cluster
from polling import wait_until
from processes import CLIENT_SECONDS_MAX, Failure, cpu_seconds, last_lines
from seaweed import BUCKET, Seaweed, clean_environment

# The length of a key of `load --generate`.
KEY_BYTES = 16
# A timestamp has milliseconds above 18 logical bits.
SECOND = 1000 << 18
# A follower that uses less than this share of a core for this long merges nothing.
IDLE_SHARE = 0.05
IDLE_SECONDS = 3


class Command:
    """A running `flotilla`, which ends with `stack` at the latest."""

    def __init__(self, args: list[str], environment: dict[str, str], stack: ExitStack) -> None:
        self.name = " ".join(args)
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.stdout = directory / "out"
        self.stderr = directory / "err"
        command = [os.environ.get("FLOTILLA_BIN", "flotilla"), "--output=json", "--timeout=5m", *args]
        with self.stdout.open("w") as out, self.stderr.open("w") as err:
            self.child = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=out, stderr=err)
        stack.callback(self.kill)

    def failure(self, what: str) -> Failure:
        return Failure(f"`{self.name}` {what}:\n{last_lines(self.stderr.read_text())}")

    def timeout(self, message: str) -> Failure:
        return self.failure(f"is too slow ({message})")

    def wait(self) -> int:
        """Returns the peak of the resident memory in MiB."""
        _, status, usage = os.wait4(self.child.pid, 0)
        self.child.returncode = os.waitstatus_to_exitcode(status)
        if self.child.returncode:
            raise self.failure(f"ended with exit code {self.child.returncode}")
        return usage.ru_maxrss >> 10

    def stop(self) -> int:
        os.kill(self.child.pid, signal.SIGTERM)
        return self.wait()

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()

    def wait_until_idle(self) -> None:
        def is_idle() -> bool:
            before = cpu_seconds([self.child.pid])
            time.sleep(IDLE_SECONDS)
            return cpu_seconds([self.child.pid]) - before < IDLE_SHARE * IDLE_SECONDS

        wait_until("it is idle", is_idle, seconds=CLIENT_SECONDS_MAX, interval=0, failure=self.timeout)


class Trial:
    """One kind of data, with the current cluster and the current backup."""

    def __init__(self, kind: str, stores: int, value_bytes: int, s3: Seaweed | None, stack: ExitStack) -> None:
        self.kind = kind
        self.stores = stores
        self.value_bytes = value_bytes
        self.s3 = s3
        self.stack = stack
        self.environment = {**clean_environment(), **(s3.variables() if s3 else {})}

    @contextmanager
    def cluster(self) -> Iterator[None]:
        with Cluster(stores=self.stores) as cluster:
            self.environment["FLOTILLA_ENDPOINTS"] = cluster.endpoint
            yield

    @contextmanager
    def backup(self) -> Iterator[None]:
        with tempfile.TemporaryDirectory(prefix="flotilla-backup-") as directory:
            self.directory = Path(directory)
            self.path = f"s3://{BUCKET}/{self.directory.name}" if self.s3 else directory
            yield

    def start(self, *args: str) -> Command:
        return Command(list(args), self.environment, self.stack)

    def load(self, records: int, *options: str) -> float:
        """Returns the seconds that it took. The records are generated, so the load need not parse a file."""
        space = ["--txn"] if self.kind == "txn" else []
        start = time.monotonic()
        self.start("load", f"--generate={records}", f"--value-bytes={self.value_bytes}", *space, *options).wait()
        return time.monotonic() - start

    def restore(self, records: int) -> tuple[float, int]:
        """Restores into a new cluster. Returns the seconds and the peak of the memory in MiB."""
        with self.cluster():
            start = time.monotonic()
            restore = self.start("backup", "restore", self.path)
            peak_mib = restore.wait()
            seconds = time.monotonic() - start
        keys = json.loads(restore.stdout.read_text())["transactional" if self.kind == "txn" else "raw"]["keys"]
        if keys != records:
            raise restore.failure(f"has restored {keys} of {records} keys")
        return seconds, peak_mib

    def follow(self) -> Command:
        """Starts a follower, and waits until the backup reaches the present."""
        now = self.timestamp()
        follower = self.start("backup", "follow", self.path)
        self.wait_for_moment(follower, now)
        return follower

    def wait_until_current(self, follower: Command) -> None:
        """The first file that reaches the present may have older raw data, so this waits for a second one."""
        for _ in range(2):
            self.wait_for_moment(follower, self.timestamp())

    def wait_for_moment(self, follower: Command, timestamp: int) -> None:
        def has_caught_up() -> bool:
            if follower.child.poll() is not None:
                raise follower.failure("has ended")
            return self.last_moment() >= timestamp

        wait_until("it has caught up", has_caught_up, seconds=CLIENT_SECONDS_MAX, failure=follower.timeout)

    def lag_seconds(self) -> float:
        return (self.timestamp() - self.last_moment()) / SECOND

    def timestamp(self) -> int:
        command = self.start("tso")
        command.wait()
        return int(json.loads(command.stdout.read_text())["timestamp"])

    def last_moment(self) -> int:
        # In S3, the head is rewritten only rarely. Without a base, no file has a moment yet.
        names = self.file_names()
        if not any(name.endswith(".base") for name in names):
            return 0
        return max(int(name.split(".")[0].split("-")[-1]) for name in names if name.endswith((".base", ".changes")))

    def file_names(self) -> list[str]:
        if self.s3:
            return [key.split("/")[-1] for key in self.s3.keys(f"{self.directory.name}/")]
        return os.listdir(self.directory) if self.directory.exists() else []

    def bases(self) -> int:
        return sum(name.endswith(".base") for name in self.file_names())
