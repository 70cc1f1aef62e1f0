"""The part `stores` of tests/bench/growth: the same load on more and more stores, which nobody helps to spread it.

A cgroup limits each store to `--cores`. The records begin in one region, and the load runs for
`--alone-seconds` before it is measured. A transactional put is repeated after a conflict or an
unknown outcome, and the report does not count these repeats.

If the report shows no idle cores, the machine has limited the rate: lower the quota. A quota can
also be too low, because a store that serves fewer than about 500 gets a second counts as nearly
idle and is not relieved.

The method decides much of the ratio. It is lower if the client limits the rate, or if all clusters
have the same number of requests in flight. Between runs, the rates vary by a third and more, and
the cause is not known.
"""

import argparse
import os
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import clusters
from cpu_quota import CORES_MIN, limited
from growth_figures import Figures, Row, ycsb_results
from growth_regions import VALUE_BYTES, listed_regions
from growth_trial import GETS, PUTS, Records, Trial
from processes import cpu_seconds, say
from workloads import YCSB_END, YCSB_START, measure

LOADS = {"get": GETS, "put": PUTS}
# A limited process runs in bursts, so it is busy only with many requests in flight. Their number decides how many
# share a batch, so it is the same for each store in all clusters.
THREADS_PER_STORE = 170
# These loads cost the client more than the stores, which are the limit only with this share of their quota.
QUOTA_SHARES = {("raw", "get"): 1 / 3, ("transactional", "get"): 1 / 2}
ETCD_WARM_UP_SECONDS = 5
# The least rate of the most stores, as a share of what it would be if it grew with their number.
EFFICIENCY_MIN = 2.3 / 3
BUSIEST_OVER_MEAN_MAX = 1.5
# With fewer idle cores, the machine limits the rate and not the quotas.
IDLE_CORES_MIN = 0.1


@dataclass(frozen=True)
class Measurement:
    rate: float
    # The cores that each store has used.
    cores: list[float]
    regions: int
    # What the stores, the scheduler and the client have left of the machine.
    idle_cores: float


def idle_seconds() -> float:
    """The time for which the processors of this machine have been idle, or have waited for a disk."""
    _name, _user, _nice, _system, idle, waiting, *_ = Path("/proc/stat").read_text().split()
    return (int(idle) + int(waiting)) / os.sysconf("SC_CLK_TCK")


@contextmanager
def default_trial(options: argparse.Namespace, system: str, stores: int) -> Iterator[Trial]:
    """An empty cluster with default settings. The clients of etcd use all its members."""
    records = Records(options.records, VALUE_BYTES)
    with tempfile.TemporaryDirectory(prefix="flotilla-growth-", dir=options.dir) as name:
        work = Path(name)
        if system == "etcd":
            with clusters.etcd(options.etcd, work, all_members=True, count=stores) as cluster:
                yield Trial(options, system, records, cluster, work)
        else:
            with clusters.flotilla(options.flotilla, work, stores) as cluster:
                yield Trial(options, system, records, replace(cluster, pids=list(cluster.stores)), work)


def measure_load(options: argparse.Namespace, system: str, stores: int, kind: str) -> Measurement:
    quota = max(options.cores * QUOTA_SHARES.get((system, kind), 1), CORES_MIN)
    # One client runs throughout, so the load has no gap before the measurement. etcd has nothing to spread.
    alone_seconds = ETCD_WARM_UP_SECONDS if system == "etcd" else options.alone_seconds
    properties = {**LOADS[kind], "threadcount": THREADS_PER_STORE * stores, "warmuptime": alone_seconds}
    with default_trial(options, system, stores) as trial:
        pids = trial.cluster.pids
        readings: list[list[float]] = []

        def read_times() -> None:
            readings.append([idle_seconds(), *(cpu_seconds([pid]) for pid in pids)])

        trial.insert_records()
        with limited(pids, quota):
            command = trial.ycsb_command(properties)
            sample, _ = ycsb_results(*measure(command, trial.cluster, YCSB_START, YCSB_END, read_times))
        regions = 1 if system == "etcd" else len(listed_regions(trial))
    idle_cores, *cores = ((after - before) / sample.seconds for before, after in zip(*readings))
    return Measurement(sample.rate, cores, regions, idle_cores)


def load_figures(kind: str, measured: Mapping[int, Measurement]) -> Figures:
    """Computes the rows from the measurement of each number of stores."""
    figures: Figures = {}
    for stores, measurement in measured.items():
        figures[Row(f"{kind}, {stores} stores: operations a second")] = measurement.rate
        figures[Row(f"{kind}, {stores} stores: regions")] = measurement.regions
    fewest, most = min(measured), max(measured)
    if most > fewest:
        target = ("≥", round(EFFICIENCY_MIN * most / fewest, 1))
        ratio = measured[most].rate / measured[fewest].rate
        figures[Row(f"{kind}, {most} stores: rate / {fewest} stores'", 2, target)] = ratio
    cores = measured[most].cores
    figures[Row(f"{kind}, {most} stores: cores of the busiest", 3)] = max(cores)
    busiest = max(cores) * most / sum(cores)
    figures[Row(f"{kind}, {most} stores: the busiest / the mean", 2, ("≤", BUSIEST_OVER_MEAN_MAX))] = busiest
    idle_row = Row(f"{kind}, {most} stores: idle cores of the machine", 2, ("≥", IDLE_CORES_MIN))
    figures[idle_row] = measured[most].idle_cores
    return figures


def measure_stores(options: argparse.Namespace, system: str) -> Figures:
    figures: Figures = {}
    for kind in LOADS:
        measured = {}
        for stores in options.stores:
            say(f"  {kind}, {stores} stores")
            measured[stores] = measure_load(options, system, stores, kind)
            say(f"    {measured[stores].rate:,.0f} a second")
        figures.update(load_figures(kind, measured))
    return figures
