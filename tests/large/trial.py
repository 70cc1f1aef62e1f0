"""One run of the large test."""

import json
import math
import re
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from commands import Process
from costs import Cost, cost_so_far, memory_group, peak_memory_bytes
from harness import Cluster, Server, new_address, new_binary, request, stop
from load import RawWriter, TransactionWriter

MIB = 1 << 20
REGION_BYTES = 2 * MIB
STORE_MEMORY_BYTES = 512 * MIB
FOLLOWER_MEMORY_BYTES = 256 * MIB
VALUE_BYTES = 1000
# Each kind of data has these three prefixes, of which the last is deleted.
PREFIXES = ["data/0/", "data/1/", "data/2/"]
KINDS: list[list[str]] = [[], ["--txn"]]
REQUESTS = 10_000
# A quiet store begins its compactions within this time. Stores that write less than this to files are at rest.
REST_SECONDS = 25
REST_BYTES_MAX = 8 * MIB
# Only a run that fails waits this long.
STEP_SECONDS_MAX = 3600


class Trial:
    def __init__(self, stack: ExitStack, data_bytes: int) -> None:
        self.stack = stack
        self.data_bytes = data_bytes
        self.rows_per_prefix = data_bytes // VALUE_BYTES // (len(PREFIXES) * len(KINDS))
        self.binary = new_binary()
        self.cluster = Cluster(stack, self.binary)
        self.backup = self.cluster.directory / "backup"
        self.began = time.monotonic()
        self.costs: dict[str, Cost] = {}
        self.memory_groups: dict[Server, Path] = {}
        self.lost: list[Server] = []
        self.stopping = threading.Event()
        self.writers = [kind(self.cluster, self.binary, self.stopping) for kind in [RawWriter, TransactionWriter]]
        # The watch and the follower, while they run.
        self.readers: dict[str, Process] = {}

    def run(self) -> dict[str, Cost]:
        self.start_cluster()
        self.load()
        with ThreadPoolExecutor(len(self.writers)) as pool:
            self.start_reader("watch", "watch", "--output=jsonl", f"--from={self.timestamp()}")
            writes = [pool.submit(writer.run) for writer in self.writers]
            try:
                self.save_base()
                self.send_requests()
                self.restart_backup_and_store()
                self.grow()
                self.lose_store()
                self.delete_third()
            finally:
                self.stopping.set()
            for finished in writes:
                finished.result()
        self.check_watch()
        self.restore_and_compare()
        return self.costs

    def report(self, text: str) -> None:
        print(f"  {time.monotonic() - self.began:4.0f} s: {text}", flush=True)

    def servers(self) -> list[Server]:
        return [server for server in self.cluster.servers if server not in self.lost]

    def processes(self) -> list[Process]:
        return [*(server.process for server in self.servers()), *self.readers.values()]

    def wait_until(self, what: str, condition: Callable[[], object], interval: float = 2) -> None:
        deadline = time.monotonic() + STEP_SECONDS_MAX
        while not condition():
            for process in self.processes():
                assert process.is_running(), f"{process.name} has ended with {process.child.returncode}"
            assert time.monotonic() < deadline, f"waited in vain until {what}"
            time.sleep(interval)

    def long_command(self, *args: str, cluster: Cluster | None = None) -> Process:
        cluster = cluster or self.cluster
        command = cluster.start_service(self.binary, f"--endpoints={cluster.endpoints}", *args)
        self.wait_until(f"{command.name} has ended", lambda: not command.is_running(), 0.1)
        command.ends()
        return command

    def timestamp(self) -> int:
        return int(self.cluster.json("tso")["timestamp"])

    def costs_so_far(self) -> dict[Process, Cost]:
        return {process: cost_so_far(process.child.pid) for process in self.processes()}

    def costs_after_compactions(self) -> dict[Process, Cost]:
        """Waits until the stores have stopped rewriting their files, and returns the costs up to that moment.

        A small store puts most compactions off until it is quiet, and a large one cannot. Without this wait, only the
        large run would pay for them, and partly in a later step.
        """
        written_bytes = -math.inf
        costs = self.costs_so_far()
        rest_began = time.monotonic()

        def have_rested() -> bool:
            nonlocal written_bytes, costs, rest_began
            written_now = self.metric("engine_(?:raw|default|write)_file_bytes")
            if written_now > written_bytes + REST_BYTES_MAX:
                written_bytes = written_now
                costs = self.costs_so_far()
                rest_began = time.monotonic()
            return time.monotonic() - rest_began >= REST_SECONDS

        self.wait_until("the compactions have ended", have_rested)
        return costs

    @contextmanager
    def measuring(self, name: str, units: Callable[[], float], with_compactions: bool = False) -> Iterator[None]:
        """Records what the processes that run at the end of the block have used during it."""
        before = self.costs_so_far()
        yield
        after = self.costs_after_compactions() if with_compactions else self.costs_so_far()
        used = [cost - before.get(process, Cost()) for process, cost in after.items()]
        self.record(name, sum(used, Cost()).per(units()))

    def record(self, name: str, cost: Cost) -> None:
        self.costs[name] = cost
        self.report(
            f"{name}: {cost.processor_seconds * 1000:.2f} ms of processor time, {cost.file_bytes / 1000:,.1f} kB"
        )

    def start_store(self, store: Server) -> None:
        store.start(self.binary)
        self.memory_groups[store].write_text(str(store.process.child.pid))

    def add_store(self) -> None:
        options = [f"--schedulers={self.cluster.endpoints}", f"--region-max-bytes={REGION_BYTES}"]
        store = self.cluster.add("store", new_address(), *options)
        self.memory_groups[store] = self.stack.enter_context(memory_group(STORE_MEMORY_BYTES))
        self.start_store(store)

    def start_cluster(self) -> None:
        self.cluster.add("scheduler", new_address(), "--initial-stores=3").start(self.binary)
        for _ in range(3):
            self.add_store()
        for server in self.servers():
            server.wait_until_ready()

    def start_reader(self, name: str, *args: str) -> None:
        self.readers[name] = self.cluster.start_service(self.binary, f"--endpoints={self.cluster.endpoints}", *args)

    def start_follower(self) -> None:
        self.start_reader("follower", "backup", "follow", str(self.backup))

    def stores(self) -> list[Any]:
        addresses = [server.address for server in self.servers()]
        return [store for store in self.cluster.json("store", "ls") if store["address"] in addresses]

    def metric(self, name: str) -> float:
        """The sum of the counters that match `name`, over the running stores."""
        total = 0.0
        for store in self.servers():
            if store.role == "store":
                with request(store.address, "/metrics") as page:
                    values = re.findall(rf"(?m)^flotilla_{name}_total(?:{{.*}})? (\S+)$", page.read().decode())
                total += sum(map(float, values))
        return total

    def wait_until_splits_end(self) -> None:
        counts = [-1]

        def has_stayed() -> bool:
            counts.append(sum(int(store["regions"]) for store in self.stores()))
            return abs(counts[-1] - counts[-2]) <= counts[-1] / 100

        self.wait_until("the regions have split", has_stayed, 12)
        self.report(f"{counts[-1] // 3} regions")

    def load(self) -> None:
        rows = [f"--generate={self.rows_per_prefix}", f"--value-bytes={VALUE_BYTES}"]
        with self.measuring("a loaded MB", lambda: self.data_bytes / 1e6, with_compactions=True):
            for kind in KINDS:
                for prefix in PREFIXES:
                    self.long_command("load", *rows, f"--key-prefix={prefix}", *kind)
            self.wait_until_splits_end()

    def backup_bytes(self, pattern: str) -> int:
        return sum(file.stat().st_size for file in self.backup.glob(pattern))

    def wait_until_backup_is_current(self) -> None:
        moment = self.timestamp()

        def is_restorable() -> bool:
            listing = self.cluster.attempt("backup", "list", str(self.backup), "--output=json")
            return listing.child.returncode == 0 and int(json.loads(listing.ends())[-1]["last_timestamp"]) >= moment

        self.wait_until("the backup is current", is_restorable)

    def save_base(self) -> None:
        """The first follower is stopped within the base, and the second goes on with that."""
        with self.measuring("a MB of a base", lambda: self.data_bytes / 1e6):
            self.start_follower()
            self.wait_until("the base has some pieces", lambda: len(list(self.backup.glob("*.piece"))) >= 12, 0.1)
            stop(self.readers["follower"])
            self.start_follower()
            self.wait_until_backup_is_current()
        assert self.readers["follower"].has_said("continuing the base"), self.readers["follower"].stderr()

    def send_requests(self) -> None:
        """Overwrites values all over one prefix, each by a request of its own.

        Each kind of request begins with stores at rest. Otherwise a pause after the step before it may start a
        compaction of that step's data, which moves many times the bytes of all these requests.
        """
        rows = [f"--generate={REQUESTS}", f"--value-bytes={VALUE_BYTES}", "--batch=1", f"--key-prefix={PREFIXES[0]}"]
        for name, kind in zip(["a raw put", "a watched commit"], KINDS):
            self.costs_after_compactions()
            with self.measuring(name, lambda: REQUESTS):
                self.long_command("load", *rows, *kind)
                self.wait_until_backup_is_current()

    def restart_backup_and_store(self) -> None:
        self.check_follower_memory()
        before = self.backup_bytes("*.piece") + self.backup_bytes("*.changes")
        self.readers["follower"].kill()
        self.start_follower()
        self.wait_until_backup_is_current()
        store = self.cluster.with_role("store")[0]
        store.stop()
        self.start_store(store)
        self.wait_until("the store is ready", store.is_ready)
        self.wait_until_backup_is_current()
        growth = self.backup_bytes("*.piece") + self.backup_bytes("*.changes") - before
        self.report(f"restarts of the follower and a store have added {growth / 1e6:.1f} MB to the backup")
        assert growth < self.data_bytes / 10, "the restarts have made the follower copy unchanged data"

    @contextmanager
    def measuring_snapshots(self, name: str) -> Iterator[None]:
        before = self.metric("snapshot_bytes_received")

        def received_megabytes() -> float:
            return (self.metric("snapshot_bytes_received") - before) / 1e6

        with self.measuring(name, received_megabytes, with_compactions=True):
            yield

    def grow(self) -> None:
        def is_balanced() -> bool:
            sizes = [int(store["bytes"]) for store in self.stores()]
            return len(sizes) == 5 and min(sizes) >= 0.75 * sum(sizes) / len(sizes)

        with self.measuring_snapshots("a MB moved to a new store"):
            for _ in range(2):
                self.add_store()
            self.wait_until("five stores share the data", is_balanced)

    def lose_store(self) -> None:
        store = self.cluster.with_role("store")[1]
        [store_id] = [str(listed["id"]) for listed in self.stores() if listed["address"] == store.address]
        store.process.kill()
        self.lost.append(store)

        def is_repaired() -> bool:
            return all(
                one["regions"] == "0" for one in self.cluster.json("store", "ls") if one["address"] == store.address
            )

        with self.measuring_snapshots("a repaired MB"):
            removal = ["store", "remove", store_id, "--lost", "--yes"]
            self.wait_until("the store counts as lost", lambda: self.cluster.attempt(*removal).child.returncode == 0)
            self.wait_until("no region has a peer on the lost store", is_repaired)

    def delete_third(self) -> None:
        for kind in KINDS:
            self.long_command("del-range", "--prefix", PREFIXES[-1], "--yes", *kind)
        self.wait_until_backup_is_current()
        self.report("a third of the data is deleted")

    def check_watch(self) -> None:
        """The watch has delivered in order, and its last value of each checked key is the stored one."""
        watch = self.readers["watch"]
        self.cluster.run("put", "zz/end", "of the run", "--txn")
        output = watch.files / "out"

        def has_reached_end() -> bool:
            return b"zz/end" in subprocess.run(["tail", "-n", "3", output], capture_output=True, check=True).stdout

        self.wait_until("the watch has the last commit", has_reached_end)
        watched: dict[str, str] = {}
        last_commit = 0
        deletes = 0
        with output.open() as lines:
            for change in (record for record in map(json.loads, lines) if record["op"] != "cursor"):
                assert int(change["commit_ts"]) >= last_commit, f"the watch has delivered {change} too late"
                last_commit = int(change["commit_ts"])
                deletes += change["key"].startswith(PREFIXES[-1])
                if change["key"].startswith("left/"):
                    watched[change["key"]] = change["value"]
        stored = {pair["key"]: pair["value"] for pair in self.cluster.json("scan", "--prefix", "left/", "--txn")}
        assert stored and watched == stored, "the watch has missed a commit"
        assert deletes == self.rows_per_prefix, f"the watch has {deletes} of {self.rows_per_prefix} deletes"

    def check_follower_memory(self) -> None:
        peak = peak_memory_bytes(self.readers["follower"].child.pid)
        assert peak <= FOLLOWER_MEMORY_BYTES, f"the follower has taken {peak // MIB} MiB"

    def totals(self, cluster: Cluster) -> Any:
        """The number, size and checksum of all keys."""
        file = cluster.directory / "compared.backup"
        saved = json.loads(self.long_command("backup", "save", str(file), "--output=json", cluster=cluster).ends())
        file.unlink()
        return saved["raw"], saved["transactional"]

    def restore_and_compare(self) -> None:
        self.wait_until_backup_is_current()
        self.check_follower_memory()
        peaks = [f"{peak_memory_bytes(process.child.pid) // MIB}" for process in self.processes()]
        self.report(f"peaks in MiB of the scheduler, the stores, the watch and the follower: {', '.join(peaks)}")
        stop(self.readers.pop("follower"))
        chains = {file.name.split("-")[0] for file in self.backup.glob("*.changes")}
        assert len(chains) == 1, self.cluster.run("backup", "list", str(self.backup))
        expected = self.totals(self.cluster)
        for writer in self.writers:
            writer.check(self.cluster)
        for process in self.processes():
            process.kill()
        self.lost = self.cluster.servers
        self.readers.clear()

        restored = Cluster(self.stack, self.binary)
        node = restored.add("node", new_address())
        restored.start(self.binary)
        self.long_command("backup", "restore", str(self.backup), cluster=restored)
        restored_bytes = sum(section["bytes"] for section in expected)
        self.record("a restored MB", cost_so_far(node.process.child.pid).per(restored_bytes / 1e6))
        assert self.totals(restored) == expected, "the restored node has other data than the cluster"
        for writer in self.writers:
            writer.check(restored)
        self.report("the restored node has the data of the cluster")
