"""The checked load: four kinds of writes, leases, a watch and a continuous backup.

A request may fail while its server restarts. What the cluster has acknowledged must hold, and every client must succeed
again after each step.
"""

import contextlib
import itertools
import json
import threading
from abc import ABC, abstractmethod
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import etcd_api
import keys_api
from commands import Process
from harness import HTTP_ERRORS, Cluster, new_address, request, stop
from polling import wait_until

PAUSE_SECONDS = 0.2
# Each client must succeed this often after a step. Its first success may be of a request from before the step.
SUCCESSES_PER_STEP = 4
LEASE_SECONDS = 15
# After this time without an answer, a renewal or a watch goes to the next gateway.
SILENCE_SECONDS = 3
# These exit codes mean that a server was away, or that a transaction was rolled back meanwhile.
TRANSIENT_EXIT_CODES = [4, 5, 6, 9]


class Client(ABC):
    def __init__(self, cluster: Cluster, binary: Path, stopping: threading.Event) -> None:
        self.cluster = cluster
        self.binary = binary
        self.stopping = stopping
        self.gateways = itertools.cycle(cluster.gateways())
        self.name = type(self).__name__
        self.successes = 0
        self.failures: list[Exception] = []

    @abstractmethod
    def step(self) -> None:
        """Sends the next request. It raises one of `HTTP_ERRORS` if that fails in a way that a restart explains."""

    def run(self) -> None:
        while not self.stopping.wait(PAUSE_SECONDS):
            try:
                self.step()
            except HTTP_ERRORS as error:
                self.failures.append(error)


class Writer(Client):
    """It writes each key twice. After a failure it goes on to the next key, since that write may still take effect."""

    def __init__(self, cluster: Cluster, binary: Path, stopping: threading.Event) -> None:
        super().__init__(cluster, binary, stopping)
        # The values that each key may have, where `None` means that it is absent.
        self.allowed: dict[str, set[str | None]] = {}

    @abstractmethod
    def write(self, key: str, value: str) -> None: ...

    @abstractmethod
    def read(self, cluster: Cluster) -> dict[str, str]: ...

    def step(self) -> None:
        number = len(self.allowed)
        # The first digit spreads consecutive keys over the regions.
        key = f"{number % 10}/{number}"
        small = f"value {number}"
        large = small.ljust(etcd_api.LARGE_VALUE_BYTES, ".")
        self.allowed[key] = {None}
        for value in [small, large] if number % 2 else [large, small]:
            self.allowed[key].add(value)
            self.write(key, value)
            self.allowed[key] = {value}
            self.successes += 1

    def command(self, *args: str) -> None:
        command = self.cluster.attempt(*args, binary=self.binary)
        if command.child.returncode in TRANSIENT_EXIT_CODES:
            raise OSError(command.stderr())
        command.ends()

    def check(self, cluster: Cluster) -> None:
        found = self.read(cluster)
        wrong = [key for key in {*found, *self.allowed} if found.get(key) not in self.allowed.get(key, [])]
        assert not wrong, f"{self.name}: these keys are lost or have wrong values: {sorted(wrong)}"


def scan(cluster: Cluster, prefix: str, *options: str) -> dict[str, str]:
    pairs = cluster.json("scan", "--prefix", prefix, *options)
    return {pair["key"].removeprefix(prefix): pair["value"] for pair in pairs}


class RawWriter(Writer):
    def write(self, key: str, value: str) -> None:
        self.command("put", f"raw/{key}", value)

    def read(self, cluster: Cluster) -> dict[str, str]:
        return scan(cluster, "raw/")


class TransactionWriter(Writer):
    """Each transaction writes two keys, which lie in different regions after the first split."""

    def write(self, key: str, value: str) -> None:
        self.command("--txn", "mput", f"left/{key}", value, f"right/{key}", value)

    def read(self, cluster: Cluster) -> dict[str, str]:
        left = scan(cluster, "left/", "--txn")
        assert left == scan(cluster, "right/", "--txn"), "a transaction has taken effect in part"
        return left


class ApiWriter(Writer):
    """Each commit has an id, and is sent to two servers, which may have different versions."""

    def __init__(self, cluster: Cluster, binary: Path, stopping: threading.Event) -> None:
        super().__init__(cluster, binary, stopping)
        self.servers = itertools.cycle([server.address for server in cluster.with_role("node", "scheduler")])

    def write(self, key: str, value: str) -> None:
        server = next(self.servers)
        commit = keys_api.commit_request(server, {"put": {"key": f"api/{key}", "value": value}})
        version = keys_api.call(server, "commit", commit)["version"]
        # The write is acknowledged, even if the second server is away.
        with contextlib.suppress(*HTTP_ERRORS):
            repeated = keys_api.call(next(self.servers), "commit", commit)["version"]
            assert repeated == version, f"the commit of {key} has taken effect twice"

    def read(self, cluster: Cluster) -> dict[str, str]:
        return scan(cluster, "api/", "--txn")


class EtcdWriter(Writer):
    def write(self, key: str, value: str) -> None:
        etcd_api.put(next(self.gateways), key, value)

    def read(self, cluster: Cluster) -> dict[str, str]:
        pairs = [pair for pair in etcd_api.read_all(cluster.gateways()[0]) if "lease" not in pair]
        return {etcd_api.decode(pair["key"]): etcd_api.decode(pair["value"]) for pair in pairs}


class LeaseHolder(Client):
    def __init__(self, cluster: Cluster, binary: Path, stopping: threading.Event) -> None:
        super().__init__(cluster, binary, stopping)
        self.leases: list[int] = []

    def grant(self) -> None:
        gateway = next(self.gateways)
        lease = int(etcd_api.call(gateway, "lease/grant", TTL=LEASE_SECONDS)["ID"])
        self.leases.append(lease)
        etcd_api.put(gateway, f"lease/{lease}", "held", lease)

    def step(self) -> None:
        gateway = next(self.gateways)
        for lease in self.leases:
            renewal = etcd_api.call(gateway, "lease/keepalive", SILENCE_SECONDS, ID=lease)["result"]
            assert int(renewal.get("TTL", 0)) > 0, f"lease {lease} has ended: {renewal}"
        self.successes += 1


class Watcher(Client):
    """Each revision has one put, so the events must have consecutive revisions."""

    def __init__(self, cluster: Cluster, binary: Path, stopping: threading.Event) -> None:
        super().__init__(cluster, binary, stopping)
        # A new cluster has revision 1.
        self.revision = 1
        self.pairs: dict[str, dict[str, str]] = {}

    def step(self) -> None:
        create = {"create_request": {**etcd_api.ALL_KEYS, "start_revision": self.revision + 1}}
        with request(next(self.gateways), "/v3/watch", create, SILENCE_SECONDS) as stream:
            for line in stream:
                # A killed gateway may leave a part of a line.
                if self.stopping.is_set() or not line.endswith(b"\n"):
                    return
                result = json.loads(line).get("result", {})
                assert not result.get("canceled"), f"the watch was cancelled: {result}"
                for event in result.get("events", []):
                    assert event.get("type") != "DELETE", f"a lease has ended, or a key was lost: {event}"
                    self.record(event["kv"])

    def record(self, pair: dict[str, str]) -> None:
        revision = int(pair["mod_revision"])
        assert revision == self.revision + 1, f"the watch went from revision {self.revision} to {revision}"
        self.pairs[pair["key"]] = pair
        self.revision = revision
        self.successes += 1

    def check(self, cluster: Cluster) -> None:
        for gateway in cluster.gateways():
            listed = {pair["key"]: pair for pair in etcd_api.read_all(gateway)}
            assert listed == self.pairs, f"the keys at {gateway} are not those that the watch has seen"


class Backup:
    def __init__(self, cluster: Cluster, binary: Path) -> None:
        self.cluster = cluster
        self.directory = cluster.directory / "backup"
        self.process = self.follow(binary)

    def follow(self, binary: Path) -> Process:
        endpoints = f"--endpoints={self.cluster.endpoints}"
        process = self.cluster.start_service(binary, endpoints, "backup", "follow", str(self.directory))
        wait_until("the backup has a base", lambda: process.has_said("following"))
        return process

    def restart(self, binary: Path) -> None:
        self.wait_until_current()
        stop(self.process)
        self.process = self.follow(binary)

    def wait_until_current(self) -> None:
        moment = int(self.cluster.json("tso")["timestamp"])

        def is_restorable() -> bool:
            assert self.process.is_running(), "the backup process has ended"
            return int(self.cluster.json("backup", "verify", str(self.directory))["timestamp"]) >= moment

        wait_until("the backup is current", is_restorable, interval=1)

    def restore(self, stack: contextlib.ExitStack) -> Cluster:
        """Ends the backup, and returns a new cluster with its last moment."""
        self.wait_until_current()
        stop(self.process)
        # A file's name begins with its chain. A second chain would hide what the first one has missed.
        chains = {file.name.split("-")[0] for file in self.directory.glob("*.changes")}
        assert len(chains) == 1, self.cluster.run("backup", "list", str(self.directory))
        restored = Cluster(stack, self.cluster.client)
        restored.add("node", new_address())
        restored.start(restored.client)
        restored.run("backup", "restore", str(self.directory))
        return restored


class Load:
    """The clients use `binary` throughout, as programs that nobody upgrades."""

    def __init__(self, cluster: Cluster, binary: Path) -> None:
        self.cluster = cluster
        self.stop_writers = threading.Event()
        self.stop_others = threading.Event()
        self.writers = [
            RawWriter(cluster, binary, self.stop_writers),
            TransactionWriter(cluster, binary, self.stop_writers),
            ApiWriter(cluster, binary, self.stop_writers),
            EtcdWriter(cluster, binary, self.stop_writers),
        ]
        self.holder = LeaseHolder(cluster, binary, self.stop_others)
        self.watcher = Watcher(cluster, binary, self.stop_others)
        self.backup = Backup(cluster, binary)
        self.holder.grant()
        clients = [*self.writers, self.holder, self.watcher]
        pool = cluster.stack.enter_context(ThreadPoolExecutor(len(clients)))
        self.tasks = {client: pool.submit(client.run) for client in clients}
        cluster.stack.callback(self.stop_writers.set)
        cluster.stack.callback(self.stop_others.set)

    def wait_for_successes(self, client: Client, goal: int) -> None:
        task = self.tasks[client]
        try:
            wait_until(f"the {client.name} progresses", lambda: client.successes >= goal or task.done())
        except AssertionError as error:
            raise AssertionError(f"its last failures were {client.failures[-3:]}") from error
        if task.done():
            task.result()

    def check_progress(self) -> None:
        goals = {client: client.successes + SUCCESSES_PER_STEP for client in self.tasks}
        for client, goal in goals.items():
            self.wait_for_successes(client, goal)

    def finish(self) -> None:
        """Compares the cluster and its restored backup with what the clients have seen."""
        self.stop_writers.set()
        for writer in self.writers:
            self.tasks[writer].result()
        revision = etcd_api.put(self.cluster.gateways()[0], "last", "write", self.holder.leases[0])
        self.wait_for_successes(self.watcher, revision - 1)
        with contextlib.ExitStack() as stack:
            for cluster in [self.backup.restore(stack), self.cluster]:
                self.watcher.check(cluster)
                for writer in self.writers:
                    writer.check(cluster)
        self.stop_others.set()
        for client, task in self.tasks.items():
            task.result()
            print(f"  {client.name}: {client.successes} successes, {len(client.failures)} failed requests")
