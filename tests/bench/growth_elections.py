"""The part `elections` of tests/bench/growth: stores with many regions fail under load, and come back.

In turn, one store is killed, one is paused for 2 s, one gets SIGTERM, and all are killed and
started. The elections for each lost leader are the growth of the terms of all regions, divided by
the number of leaders on the failed stores.
"""

import argparse
import json
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from clusters import wait_until
from growth_figures import Figures, Row, metric_sum
from growth_regions import VALUE_BYTES, in_words, split_evenly, wait_until_idle
from growth_trial import PUTS, Records, Trial, http_get, new_trial
from processes import Failure, last_lines, running, say
from workloads import YCSB_START

GETS_AND_PUTS = {**PUTS, "readproportion": 0.5, "updateproportion": 0.5}
# A few votes may be split, but a second wave would add far more.
ELECTIONS_MAX = 1.05
PAUSE_SECONDS = 2


@dataclass(frozen=True)
class Fault:
    title: str
    # The verbs of `flotilla playground` that begin and end the fault.
    begin: str
    end: str
    # The positions of the stores among those of the playground.
    stores: Sequence[int]


# A store that has come back leads nothing, so the next fault hits another one.
FAULTS = [
    Fault("a store is killed", "kill", "start", [0]),
    Fault(f"a store is paused for {PAUSE_SECONDS} s", "pause", "resume", [1]),
    Fault("a store gets SIGTERM", "stop", "start", [2]),
    Fault("all stores are killed and started", "kill", "start", [0, 1, 2]),
]


@dataclass(frozen=True)
class Leader:
    store_id: str
    term: int


def leaders(trial: Trial) -> dict[str, Leader]:
    """The leader of each region, by the region's id."""
    regions = json.loads(trial.flotilla("region", "ls", "--output=json"))
    return {region["id"]: Leader(region["leader_store"], int(region["term"])) for region in regions}


def elections_per_lost_leader(
    before: Mapping[str, Leader], after: Mapping[str, Leader], failed: Sequence[str]
) -> float:
    """Counts the elections of all regions, also of those whose leader was not on a failed store."""
    elections = sum(after[region].term - leader.term for region, leader in before.items())
    lost_leaders = sum(leader.store_id in failed for leader in before.values())
    if not lost_leaders:
        raise Failure("the failed stores led no region")
    return elections / lost_leaders


@contextmanager
def under_load(trial: Trial) -> Iterator[None]:
    """Runs gets and puts, all of which must succeed."""
    log = trial.work / "load.log"
    command = trial.ycsb_command({**GETS_AND_PUTS, "warmupreads": trial.records.count, "seconds": 0})
    with log.open("w") as output, running(command, output) as load:

        def has_begun() -> bool:
            return any(map(YCSB_START.search, log.read_text().splitlines())) or load.poll() is not None

        wait_until("the load has begun", has_begun)
        time.sleep(1)
        yield
        if load.poll() is not None:
            raise Failure(f"the load has ended:\n{last_lines(log.read_text())}")


def count_leaders(addresses: Sequence[str]) -> float:
    try:
        return metric_sum([http_get(address, "/metrics") for address in addresses], "flotilla_regions_led")
    except OSError, Failure:
        # A store is still starting.
        return 0


def measure_fault(trial: Trial, fault: Fault) -> Figures:
    say(f"  {fault.title}")
    addresses = list(trial.cluster.stores.values())
    failing = [addresses[position] for position in fault.stores]
    remaining = [address for address in addresses if address not in failing]
    stores = json.loads(trial.flotilla("store", "ls", "--output=json"))
    before = leaders(trial)

    def control(verb: str) -> None:
        for position in fault.stores:
            trial.flotilla("playground", verb, f"store-{position + 1}")

    with under_load(trial):
        began = time.monotonic()
        control(fault.begin)
        if not remaining:
            control(fault.end)
        wait_until("new leaders are elected", lambda: count_leaders(remaining or addresses) >= len(before))
        seconds = time.monotonic() - began
        if remaining:
            time.sleep(max(PAUSE_SECONDS - seconds, 0))
            control(fault.end)
        # The returning store catches up meanwhile, which must cause no election.
        time.sleep(trial.options.seconds)
    wait_until("all stores are back", lambda: count_leaders(addresses) == len(before))
    wait_until_idle(trial)
    failed = [store["id"] for store in stores if store["address"] in failing]
    elections = elections_per_lost_leader(before, leaders(trial), failed)
    return {
        Row(f"{fault.title}: elections for each lost leader", 2, ("≤", ELECTIONS_MAX)): elections,
        Row(f"{fault.title}: seconds until all regions are led", 1): seconds,
    }


def measure_elections(options: argparse.Namespace, system: str) -> Figures:
    regions = max(options.regions)
    say(f"  {in_words(regions)}")
    with new_trial(options, system, Records(options.records, VALUE_BYTES)) as trial:
        split_evenly(trial, regions)
        trial.insert_records()
        wait_until_idle(trial)
        trial = trial.without_watched_processes()
        return {row: figure for fault in FAULTS for row, figure in measure_fault(trial, fault).items()}
