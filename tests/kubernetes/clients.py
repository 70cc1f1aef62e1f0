"""The checked load: raw writes, transactions and writes through etcd's API, with the certificate of a client.

A request may fail while a pod is away. What the cluster has acknowledged must stay, and every writer must succeed again
after each step.
"""

import contextlib
import hashlib
import http.client
import itertools
import json
import socket
import ssl
import threading
import time
from abc import ABC, abstractmethod
from base64 import b64decode, b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from lab import attempt, wait_until
from toolchains import run

PORT = 2379
PAUSE_SECONDS = 0.3
REQUEST_SECONDS = 5
# The first success after a step may be of a request from before it.
SUCCESSES_PER_STEP = 3
# These exit codes mean that a server was away, or that a transaction was rolled back meanwhile.
TRANSIENT_EXIT_CODES = [4, 5, 6, 9]
# These 24 MB are loaded once, so that a new node has something to copy.
BULK = ["--generate=6000", "--value-bytes=4000", "--key-prefix=bulk/"]


class Client:
    """It reaches the cluster by the names that the manual gives to programs."""

    def __init__(self, binary: Path, certs: Path, hosts: list[str], etcd_host: str) -> None:
        self.etcd_host = etcd_host
        self.program = [
            str(binary),
            f"--endpoints={','.join(f'{host}:{PORT}' for host in hosts)}",
            f"--ca-path={certs}/ca.pem",
            f"--cert-path={certs}/client.pem",
            f"--key-path={certs}/client.key",
        ]
        self.tls = ssl.create_default_context(cafile=certs / "ca.pem")
        self.tls.load_cert_chain(certs / "client.pem", certs / "client.key")

    def write(self, *words: str) -> None:
        done = attempt(*self.program, f"--timeout={REQUEST_SECONDS}s", *words)
        if done.returncode in TRANSIENT_EXIT_CODES:
            raise OSError(done.stderr)
        assert done.returncode == 0, f"{words}: exit code {done.returncode}\n{done.stderr}"

    def run(self, *words: str) -> str:
        return run(*self.program, "--timeout=1m", *words)

    def scan(self, prefix: str, *options: str) -> dict[str, str]:
        pairs = json.loads(self.run("scan", "--output=json", f"--prefix={prefix}", *options))
        return {pair["key"].removeprefix(prefix): pair["value"] for pair in pairs}

    def call_etcd(self, method: str, seconds: float, **fields: str) -> Any:
        """Each call has a new connection, for which the service chooses a pod."""
        body = json.dumps({name: b64encode(text.encode()).decode() for name, text in fields.items()})
        # The service may choose a machine that is off. A short limit for connecting keeps that from hiding a real pause.
        connection = http.client.HTTPSConnection(self.etcd_host, PORT, timeout=seconds / 10, context=self.tls)
        with contextlib.closing(connection):
            connection.connect()
            connection.sock.settimeout(seconds)
            connection.request("POST", f"/v3/kv/{method}", body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            answer = response.read()
        if response.status != http.HTTPStatus.OK:
            raise OSError(f"{method}: {response.status} {answer!r}")
        return json.loads(answer)


class Writer(ABC):
    """It writes each key once, with the key as its value. A write that has failed may or may not take effect."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.name = type(self).__name__
        self.acknowledged: list[str] = []
        self.failures: dict[str, Exception] = {}
        self.longest_pause_seconds = 0.0

    @abstractmethod
    def write(self, key: str) -> None: ...

    @abstractmethod
    def read(self) -> dict[str, str]: ...

    def run(self, stopping: threading.Event) -> None:
        last_success = time.monotonic()
        for number in itertools.count():
            if stopping.wait(PAUSE_SECONDS):
                return
            key = f"{number % 10}/{number}"
            try:
                self.write(key)
            except (OSError, http.client.HTTPException) as error:
                self.failures[key] = error
            else:
                self.longest_pause_seconds = max(self.longest_pause_seconds, time.monotonic() - last_success)
                last_success = time.monotonic()
                self.acknowledged.append(key)

    def check(self) -> None:
        expected = set(self.acknowledged)
        found = self.read()
        wrong = [key for key in expected | found.keys() if found.get(key) != key]
        assert not wrong, f"{self.name}: these keys are lost or have wrong values: {sorted(wrong)}"


class RawWriter(Writer):
    def write(self, key: str) -> None:
        self.client.write("put", f"raw/{key}", key)

    def read(self) -> dict[str, str]:
        return self.client.scan("raw/")


class TransactionWriter(Writer):
    def write(self, key: str) -> None:
        self.client.write("--txn", "mput", f"pair/left/{key}", key, f"pair/right/{key}", key)

    def read(self) -> dict[str, str]:
        pairs = self.client.scan("pair/", "--txn")
        left, right = (
            {key.removeprefix(side): value for key, value in pairs.items() if key.startswith(side)}
            for side in ["left/", "right/"]
        )
        assert left == right, "a transaction has taken effect in part"
        return left


class EtcdWriter(Writer):
    def write(self, key: str) -> None:
        self.client.call_etcd("put", REQUEST_SECONDS, key=key, value=key)

    def read(self) -> dict[str, str]:
        pairs = self.client.call_etcd("range", 60, key="\0", range_end="\0").get("kvs", [])
        return {b64decode(pair["key"]).decode(): b64decode(pair["value"]).decode() for pair in pairs}


class Load:
    def __init__(self, client: Client) -> None:
        self.client = client
        client.run("load", *BULK)
        self.bulk_digest = self.read_bulk()
        self.writers = [RawWriter(client), TransactionWriter(client), EtcdWriter(client)]
        self.stopping = threading.Event()
        self.pool = ThreadPoolExecutor()
        self.tasks = [self.pool.submit(writer.run, self.stopping) for writer in self.writers]

    def read_bulk(self) -> str:
        return hashlib.sha256(self.client.run("scan", "--prefix=bulk/").encode()).hexdigest()

    def wait_for_progress(self) -> None:
        goals = {writer: len(writer.acknowledged) + SUCCESSES_PER_STEP for writer in self.writers}

        def have_progressed() -> bool:
            for task in self.tasks:
                if task.done():
                    task.result()
            return all(len(writer.acknowledged) >= goal for writer, goal in goals.items())

        wait_until("all writers succeed", have_progressed)

    def check(self) -> None:
        for writer in self.writers:
            writer.check()
        assert self.read_bulk() == self.bulk_digest, "the data of the first load have changed"

    def take_longest_pauses(self) -> str:
        """The longest time between two successes of each writer since the last call."""
        longest = ", ".join(f"{writer.name} {writer.longest_pause_seconds:.1f} s" for writer in self.writers)
        for writer in self.writers:
            writer.longest_pause_seconds = 0
        return longest

    def stop(self) -> None:
        self.stopping.set()
        self.pool.shutdown()

    def summary(self) -> Iterator[str]:
        for writer in self.writers:
            last = "".join(f"; the last: {str(error).strip()}" for error in list(writer.failures.values())[-1:])
            yield f"{writer.name}: {len(writer.acknowledged)} writes, and {len(writer.failures)} that failed{last}"


@contextlib.contextmanager
def no_connection_refused(host: str) -> Iterator[None]:
    """Connects to a service twenty times a second while the block runs."""
    address = (socket.gethostbyname(host), PORT)
    stopping = threading.Event()

    def connect() -> None:
        while not stopping.wait(0.05):
            socket.create_connection(address, timeout=30).close()

    with ThreadPoolExecutor() as pool:
        task = pool.submit(connect)
        try:
            yield
        finally:
            stopping.set()
        task.result()
