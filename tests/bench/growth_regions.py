"""The part `regions` of tests/bench/growth: the same records and the same load in more and more regions.

Three new stores lead equal shares of the regions. Before each load the client reads all records, so
it knows every region. A put does not read its record. The serial puts come from one thread, so they
share no appends. Raft messages are counted singly, also within a batch, and without the pings
between stores. The memory of an idle replica is the excess of resident memory over that with one
region, divided by the added replicas.
"""

import argparse
import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from clusters import REPLICAS, wait_until
from growth_figures import Figures, Load, Row
from growth_trial import GETS, PUTS, Records, Trial, http_get, new_trial
from processes import say

VALUE_BYTES = 256
SPLIT_KEYS_MAX = 256
FNV_OFFSET = 0xCBF29CE484222325
FNV_PRIME = 0x100000001B3
RESIDENT = "process_resident_memory_bytes"

# The targets at the highest number of regions.
COST_RATIO_MAX = {"get": 2, "put": 3}
MESSAGES_MAX = {"get": 0, "put": 5, "serial put": 5}
REPLICA_KIB_MAX = 10


@dataclass(frozen=True)
class Measurement:
    # The memory of the stores after the splits, without data or load.
    idle_bytes: float
    # The keys are "get" and "put", and at the highest number of regions also "serial put".
    loads: dict[str, Load]


def record_key(number: int) -> bytes:
    """go-ycsb names a record by the absolute value of the signed FNV-1a hash of its number."""
    digest = FNV_OFFSET
    for byte in number.to_bytes(8, "big"):
        digest = (digest ^ byte) * FNV_PRIME % 2**64
    return b"usertable:user%d" % min(digest, 2**64 - digest)


def memcomparable(key: bytes) -> bytes:
    encoded = b""
    for start in range(0, len(key) + 1, 8):
        group = key[start : start + 8]
        padding = 8 - len(group)
        encoded += group + bytes(padding) + bytes([255 - padding])
    return encoded


def boundaries(system: str, records: int, regions: int) -> list[bytes]:
    """The boundaries that divide the records evenly."""
    keys = sorted(map(record_key, range(records)))
    firsts = [keys[records * number // regions] for number in range(1, regions)]
    return firsts if system == "raw" else list(map(memcomparable, firsts))


def wait_until_idle(trial: Trial) -> None:
    wait_until("all regions are idle", trial.is_idle)


def split_region(trial: Trial, keys: Sequence[bytes]) -> None:
    for start in range(0, len(keys), SPLIT_KEYS_MAX):
        trial.flotilla("region", "split", *(f"--at=x'{key.hex()}'" for key in keys[start : start + SPLIT_KEYS_MAX]))


def listed_regions(trial: Trial) -> list[Any]:
    """The regions in the order of their keys, without the last one, which holds the cluster's own data."""
    return list(json.loads(http_get(trial.cluster.endpoints, "/pd/api/v1/regions"))["regions"][:-1])


def split_evenly(trial: Trial, regions: int) -> None:
    """Gives each store one region to lead, and then splits those. New regions keep the leader's store."""
    keys = boundaries(trial.system, trial.records.count, regions)
    shares = min(REPLICAS, regions)
    starts = [regions * share // shares for share in range(shares + 1)]
    split_region(trial, [keys[start - 1] for start in starts[1:-1]])
    wait_until(f"there are {shares} regions", lambda: len(listed_regions(trial)) == shares)
    # By then the new regions have reported their leaders.
    wait_until_idle(trial)
    for share, region in enumerate(listed_regions(trial)):
        store = sorted(peer["store_id"] for peer in region["peers"])[share]
        if region["leader"]["store_id"] != store:
            trial.flotilla("region", "transfer-leader", str(region["id"]), str(store))
        split_region(trial, keys[starts[share] : starts[share + 1] - 1])
    wait_until(f"there are {regions} regions", lambda: len(listed_regions(trial)) == regions)


def in_words(regions: int) -> str:
    return "1 region" if regions == 1 else f"{regions:,} regions"


def measure_cluster(options: argparse.Namespace, system: str, regions: int) -> Measurement:
    say(f"  {in_words(regions)}")
    with new_trial(options, system, Records(options.records, VALUE_BYTES)) as trial:
        if system != "etcd":
            split_evenly(trial, regions)
            wait_until_idle(trial)
        idle_bytes = trial.metric(RESIDENT)
        trial.insert_records()
        wait_until_idle(trial)
        gets = trial.run({**GETS, "warmupreads": options.records})
        puts = trial.run({**PUTS, "warmupreads": options.records})
        loads = {"get": gets, "put": puts}
        if regions > 1 and regions == max(options.regions):
            wait_until_idle(trial)
            loads["serial put"] = trial.run({**PUTS, "threadcount": 1})
        return Measurement(idle_bytes, loads)


def region_figures(measured: dict[int, Measurement]) -> Figures:
    """Computes the rows from the measurement of each number of regions, which include 1."""
    figures: Figures = {}
    for kind in ("get", "put"):
        samples = {in_words(regions): measurement.loads[kind].sample for regions, measurement in measured.items()}
        for size, sample in samples.items():
            figures[Row(f"{kind}, {size}: µs of processor time")] = sample.cpu_microseconds
        for size, sample in samples.items():
            figures[Row(f"{kind}, {size}: operations a second")] = sample.rate
    most = max(measured)
    if most > 1:
        figures.update(target_figures(measured[1], measured[most], most))
    return figures


def target_figures(one: Measurement, many: Measurement, regions: int) -> Figures:
    figures: Figures = {}
    size = in_words(regions)
    for kind, ratio_max in COST_RATIO_MAX.items():
        ratio = many.loads[kind].sample.cpu_microseconds / one.loads[kind].sample.cpu_microseconds
        figures[Row(f"{kind}, {size}: processor time / 1 region's", 2, ("≤", ratio_max))] = ratio
    for kind, load in many.loads.items():
        messages = load.raft_messages / load.sample.operations
        figures[Row(f"{kind}, {size}: Raft messages for each", 2, ("≤", MESSAGES_MAX[kind]))] = messages
        ticks = load.peer_ticks / load.sample.operations
        figures[Row(f"{kind}, {size}: ticks for each", 2, ("≤", 0) if kind == "get" else None)] = ticks
    replica_bytes = (many.idle_bytes - one.idle_bytes) / (REPLICAS * (regions - 1))
    figures[Row(f"idle, {size}: KiB of memory for a replica", 0, ("≤", REPLICA_KIB_MAX))] = replica_bytes / 1024
    return figures


def measure_regions(options: argparse.Namespace, system: str) -> Figures:
    counts = [1] if system == "etcd" else sorted({1, *options.regions})
    return region_figures({regions: measure_cluster(options, system, regions) for regions in counts})
