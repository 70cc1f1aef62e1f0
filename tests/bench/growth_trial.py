"""A cluster of tests/bench/growth, with its commands, its metrics and its loads."""

import argparse
import http.client
import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import clusters
from growth_figures import Load, metric_sum, ycsb_results
from processes import run_client
from workloads import THREADS, YCSB_END, YCSB_START, measure, ycsb_command

Properties = Mapping[str, object]

GETS: Properties = {"readproportion": 1, "updateproportion": 0}
PUTS: Properties = {"readproportion": 0, "updateproportion": 1, "blindupdates": "true"}
MESSAGES = "flotilla_peer_messages_sent_total"
TICKS = "flotilla_peer_ticks_total"
# This size or count is never reached.
UNLIMITED = 1 << 40
# Regions split neither by size, nor by load, nor by their number of keys.
NO_SPLITS = [
    f"--region-max-size={UNLIMITED}",
    "--store-setting=split_requests_per_second=0",
    f"--store-setting=region_max_keys={UNLIMITED}",
]


def http_get(address: str, path: str) -> str:
    with closing(http.client.HTTPConnection(address, timeout=clusters.READY_SECONDS_MAX)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


@dataclass(frozen=True)
class Records:
    count: int
    value_bytes: int


@dataclass(frozen=True)
class Trial:
    options: argparse.Namespace
    system: str
    records: Records
    # Its process ids are those of the stores, or of etcd's members.
    cluster: clusters.Cluster
    work: Path

    def flotilla(self, *arguments: str) -> str:
        command = ["env", f"XDG_STATE_HOME={self.work}", str(self.options.flotilla)]
        command += [f"--endpoints={self.cluster.endpoints}", "--timeout=5m"]
        return run_client([*command, *arguments], self.cluster.pids)

    def without_watched_processes(self) -> Trial:
        """The same trial, whose commands go on when a store ends."""
        return replace(self, cluster=replace(self.cluster, pids=[]))

    def metrics(self, *names: str) -> list[float]:
        """The sums over all stores. etcd has no stores, so its sums are 0."""
        pages = [http_get(address, "/metrics") for address in self.cluster.stores.values()]
        return [metric_sum(pages, name) for name in names]

    def metric(self, name: str) -> float:
        return self.metrics(name)[0]

    def is_idle(self) -> bool:
        peers, idle = self.metrics("flotilla_regions", "flotilla_regions_asleep")
        return peers == idle

    def disk_bytes(self) -> int:
        counters = "".join(Path(f"/proc/{pid}/io").read_text() for pid in self.cluster.pids)
        return sum(map(int, re.findall(r"read_bytes: (\d+)", counters)))

    def ycsb_command(self, properties: Properties) -> list[str]:
        defaults = {
            "recordcount": self.records.count,
            "fieldcount": 1,
            "fieldlength": self.records.value_bytes,
            "threadcount": THREADS,
            "requestdistribution": "uniform",
            "operationcount": UNLIMITED,
            "seconds": self.options.seconds,
        }
        return ycsb_command(self.options.ycsb, self.system, self.cluster, {**defaults, **properties})

    def insert_records(self) -> None:
        run_client(self.ycsb_command({"dotransactions": "false", "seconds": 0}), self.cluster.pids)

    def run(self, properties: Properties) -> Load:
        disk_bytes = []

        def read_disk_bytes() -> None:
            disk_bytes.append(self.disk_bytes())

        # A page of metrics costs processor time for each region, so none is read during the measurement.
        # Messages and ticks therefore include those of the client's warm-up.
        counts_before = self.metrics(MESSAGES, TICKS)
        output, cpu = measure(self.ycsb_command(properties), self.cluster, YCSB_START, YCSB_END, read_disk_bytes)
        counts_after = self.metrics(MESSAGES, TICKS)
        sample, p99 = ycsb_results(output, cpu)
        messages, ticks = (after - before for before, after in zip(counts_before, counts_after))
        return Load(sample, p99, messages, disk_bytes[1] - disk_bytes[0], ticks)


@contextmanager
def new_trial(
    options: argparse.Namespace,
    system: str,
    records: Records,
    stores: int = clusters.REPLICAS,
    flags: Sequence[str] = (),
    variables: Mapping[str, str] | None = None,
) -> Iterator[Trial]:
    """An empty cluster whose regions change only by commands. The last three arguments do not apply to etcd."""
    with tempfile.TemporaryDirectory(prefix="flotilla-growth-", dir=options.dir) as name:
        work = Path(name)
        if system == "etcd":
            with clusters.etcd(options.etcd, work, all_members=False) as cluster:
                yield Trial(options, system, records, cluster, work)
        else:
            with clusters.flotilla(options.flotilla, work, stores, [*NO_SPLITS, *flags], variables) as cluster:
                trial = Trial(options, system, records, replace(cluster, pids=list(cluster.stores)), work)
                trial.flotilla("balance", "pause")
                trial.flotilla("config", "set", "region_max_bytes", str(UNLIMITED))
                yield trial
