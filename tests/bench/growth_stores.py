"""The part `stores` of tests/bench/growth: the same load on more and more stores, which nobody helps to spread it."""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import clusters
from cpu_quota import limited
from growth_figures import Figures, Row, ycsb_results
from growth_regions import VALUE_BYTES, listed_regions
from growth_trial import GETS, PUTS, Properties, Records, Trial
from processes import cpu_seconds, say
from workloads import YCSB_END, YCSB_START, measure

LOADS = {"get": GETS, "put": PUTS}
# A limited process runs in bursts, so it is busy only with many requests in flight. Their number decides how many
# share a batch, so it is the same for each store in all clusters.
THREADS_PER_STORE = 170
ETCD_WARM_UP_SECONDS = 5
# The least rate of the most stores, as a share of what it would be if it grew with their number.
EFFICIENCY_MIN = 2.3 / 3
BUSIEST_OVER_MEAN_MAX = 1.5


@dataclass(frozen=True)
class Measurement:
    rate: float
    # The cores that each store has used.
    cores: list[float]
    regions: int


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


def measure_load(options: argparse.Namespace, system: str, stores: int, load: Properties) -> Measurement:
    # One client runs throughout, so the load has no gap before the measurement. etcd has nothing to spread.
    alone_seconds = ETCD_WARM_UP_SECONDS if system == "etcd" else options.alone_seconds
    properties = {**load, "threadcount": THREADS_PER_STORE * stores, "warmuptime": alone_seconds}
    with default_trial(options, system, stores) as trial:
        pids = trial.cluster.pids
        readings: list[list[float]] = []

        def read_times() -> None:
            readings.append([cpu_seconds([pid]) for pid in pids])

        trial.insert_records()
        with limited(pids, options.cores):
            command = trial.ycsb_command(properties)
            sample, _ = ycsb_results(*measure(command, trial.cluster, YCSB_START, YCSB_END, read_times))
        regions = 1 if system == "etcd" else len(listed_regions(trial))
    return Measurement(sample.rate, [(after - before) / sample.seconds for before, after in zip(*readings)], regions)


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
    return figures


def measure_stores(options: argparse.Namespace, system: str) -> Figures:
    figures: Figures = {}
    for kind, load in LOADS.items():
        measured = {}
        for stores in options.stores:
            say(f"  {kind}, {stores} stores")
            measured[stores] = measure_load(options, system, stores, load)
            say(f"    {measured[stores].rate:,.0f} a second")
        figures.update(load_figures(kind, measured))
    return figures
