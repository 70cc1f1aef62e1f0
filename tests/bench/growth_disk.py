"""The parts `uncached` and `slow-disk` of tests/bench/growth: gets of data that exceed the caches.

Both parts read records of 4 KiB from one region. The stores have their smallest block cache, 16
MiB, so with the default data up to an eighth of the gets still need no disk.

The part `uncached` evicts the data files of either system from the page cache every 100 ms. etcd
has no block cache, so it also reads the inner pages of its tree again.

The part `slow-disk` preloads slow_disk.cc, which delays each read of a table file by 20 ms. It
cannot delay reads of mapped files, so etcd does not take part.
"""

import argparse
import ctypes
import mmap
import tempfile
from pathlib import Path

import page_cache
from clusters import wait_for_start
from growth_figures import Figures, Row, surviving_percent
from growth_trial import GETS, Records, Trial, new_trial
from processes import Failure, last_lines, run_client, running

VALUE_BYTES = 4 << 10
# With this budget, the engine's cache has its minimum size.
SMALL_CACHE = ["--store-setting=memory_budget_bytes=64MiB"]
READ_MILLISECONDS = 20
# The blocks of these records fill less than half of the cache.
HOT_RECORDS = 128
# These reads open the client's connections.
WARM_UP = {"warmupreads": 256}
CACHED_GETS = {**GETS, "recordcount": 1, "warmupreads": 1, "threadcount": 1, "target": 200, "tikv.conncount": 1}

RATE = Row("uncached gets a second")
UNDER_WAY = Row("most reads under way", 0, ("≥", 32))
WAIT_ALONE = Row("ms for a cached get alone, 99th percentile", 1)
WAIT_BESIDE = Row("ms for a cached get beside uncached ones, 99th percentile", 1, ("<", READ_MILLISECONDS))
SURVIVORS = Row("% of cached blocks that survive a backup", 0, ("≥", 90))


class SlowDisk(ctypes.Structure):
    """The `State` of slow_disk.cc."""

    _fields_ = [(name, ctypes.c_int64) for name in ("delay_ms", "reads", "under_way", "under_way_max")]


def records(options: argparse.Namespace) -> Records:
    return Records((options.data_mib << 20) // VALUE_BYTES, VALUE_BYTES)


def fill_files(trial: Trial) -> None:
    trial.insert_records()
    if trial.system != "etcd":
        trial.flotilla("compact")
        cache_mib = trial.metric("flotilla_engine_budget_bytes") / len(trial.cluster.stores) / 2**20
        if trial.options.data_mib < 2 * cache_mib:
            raise Failure(f"--data-mib must be at least twice a store's cache of {cache_mib:.0f} MiB")


def measure_uncached(options: argparse.Namespace, system: str) -> Figures:
    data_files = "*/member/snap/db" if system == "etcd" else "*/store-*/db/*.sst"
    with new_trial(options, system, records(options), flags=SMALL_CACHE) as trial:
        fill_files(trial)
        with page_cache.evicting(trial.cluster.pids, trial.work, data_files):
            load = trial.run({**GETS, **WARM_UP})
    if not load.disk_bytes:
        raise Failure("no get has read from a disk; name a directory on a disk with --dir")
    return {
        RATE: load.sample.rate,
        Row("ms for a get, 99th percentile", 1): load.p99_milliseconds,
        Row("µs of processor time for a get"): load.sample.cpu_microseconds,
        Row("KiB read from the disk for a get", 1): load.disk_bytes / 1024 / load.sample.operations,
    }


def backup_survivors(trial: Trial, disk: SlowDisk) -> float:
    """Must run before other gets, while no record is cached."""

    def file_reads_of_a_pass() -> int:
        before = disk.reads
        each_once = {"recordcount": HOT_RECORDS, "operationcount": HOT_RECORDS, "requestdistribution": "sequential"}
        trial.run({**GETS, **each_once, "threadcount": 1, "seconds": 0})
        return int(disk.reads - before)

    cold_reads = file_reads_of_a_pass()
    if not cold_reads:
        raise Failure("the simulated disk has seen no read; it needs a dynamically linked binary of Flotilla")
    warm_reads = file_reads_of_a_pass()
    trial.flotilla("backup", "save", str(trial.work / "backup"))
    return surviving_percent(cold_reads, warm_reads, file_reads_of_a_pass())


def wait_beside_uncached_gets(trial: Trial) -> float:
    log = trial.work / "go-ycsb.log"
    with log.open("w") as output, running(trial.ycsb_command({**GETS, "seconds": 0}), output) as endless_load:
        wait_for_start(lambda: "connected" in log.read_text().splitlines(), [endless_load], log)
        cached = trial.run(CACHED_GETS)
        if endless_load.poll() is not None:
            raise Failure(f"the uncached gets have failed:\n{last_lines(log.read_text())}")
    return cached.p99_milliseconds


def slow_disk_figures(trial: Trial, disk: SlowDisk) -> Figures:
    fill_files(trial)
    survivors = backup_survivors(trial, disk)
    disk.delay_ms = READ_MILLISECONDS
    alone = trial.run(CACHED_GETS)
    disk.under_way_max = 0
    uncached = trial.run({**GETS, **WARM_UP})
    under_way_max = disk.under_way_max
    wait_beside = wait_beside_uncached_gets(trial)
    disk.delay_ms = 0
    return {
        UNDER_WAY: under_way_max,
        RATE: uncached.sample.rate,
        WAIT_ALONE: alone.p99_milliseconds,
        WAIT_BESIDE: wait_beside,
        SURVIVORS: survivors,
    }


def measure_slow_disk(options: argparse.Namespace, system: str) -> Figures:
    source = Path(__file__).resolve().with_name("slow_disk.cc")
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/state", "w+b") as state:
        library = f"{directory}/slow_disk.so"
        run_client(["c++", "-std=c++23", "-O2", "-shared", "-fPIC", str(source), "-o", library, "-ldl"])
        state.truncate(ctypes.sizeof(SlowDisk))
        disk = SlowDisk.from_buffer(mmap.mmap(state.fileno(), 0))
        variables = {"LD_PRELOAD": library, "SLOW_DISK_STATE": state.name}
        with new_trial(options, system, records(options), stores=1, flags=SMALL_CACHE, variables=variables) as trial:
            return slow_disk_figures(trial, disk)
