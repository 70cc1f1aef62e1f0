"""Measures how long a cluster does not serve after its first machine has lost power.

A power-off drops the machine's packets and then kills its processes, so no connection is closed. A
put begins every 50 ms at each remaining endpoint. The figure is the longest time for which one of
them has no success, so 0.05 s means no pause.
"""

import math
import random
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

import toolchains
from machines import Program
from polling import wait_until
from zones_clusters import SCHEDULER_PORT, Cluster, Flotilla, endpoints, etcd_client
from zones_figures import RECOVERY_SECONDS_MAX, longest_pause, time_to_first

# A pause may begin some time after the power-off, so writers are observed at least this long.
OBSERVED_SECONDS_MIN = 4


def wait_for_recovery(has_recovered: Callable[[], bool], start: float) -> None:
    """A cluster that does not recover in time is a result of the measurement, so a timeout is no failure."""
    seconds_left = start + RECOVERY_SECONDS_MAX - time.monotonic()
    with suppress(TimeoutError):
        wait_until("the cluster has recovered", has_recovered, seconds=seconds_left, interval=0.1, failure=TimeoutError)


def power_off_first_machine(cluster: Cluster, writers: Sequence[Program]) -> float:
    """Waits until each writer has written, and returns the time of the power-off."""
    for writer in writers:
        writer.read_line()
    cluster.check_placement()
    # The power-off falls at a random point between two heartbeats.
    time.sleep(random.uniform(1, 2))
    return cluster.lab.power_off(cluster.machines[0])


def observe_pauses(writers: Sequence[Program], power_off: float) -> list[float]:
    """Returns the pause of each writer, which is a program that prints a line for each successful write."""

    def pauses() -> list[float]:
        return [longest_pause(writer.line_times, power_off, time.monotonic()) for writer in writers]

    time.sleep(OBSERVED_SECONDS_MIN)
    wait_for_recovery(lambda: math.inf not in pauses(), power_off)
    return pauses()


def start_writers(cluster: Cluster) -> list[Program]:
    """Starts a writer for each machine that keeps its power."""
    return [
        cluster.client.start(f"puts-to-{machine.name}", etcd_client([machine], "keep-putting"))
        for machine in cluster.machines[1:]
    ]


def write_pause(cluster: Cluster) -> float:
    writers = start_writers(cluster)
    power_off = power_off_first_machine(cluster, writers)
    return max(observe_pauses(writers, power_off))


def write_pause_and_look_up(cluster: Flotilla) -> tuple[float, float]:
    """Returns the pause of writes, and the time until the second machine's scheduler names a region's new leader."""
    python = ["env", f"PYTHONPATH={toolchains.python_grpc()}", sys.executable, "-B"]
    script = toolchains.CHECKOUT / "tests/clients/python/await_new_leader.py"
    scheduler = endpoints([cluster.machines[1]], SCHEDULER_PORT)
    look_ups = cluster.client.start("look-ups", [*python, script, scheduler, cluster.store_id(cluster.machines[0])])
    look_ups.read_line()

    writers = start_writers(cluster)
    power_off = power_off_first_machine(cluster, writers)
    pause = max(observe_pauses(writers, power_off))
    wait_for_recovery(lambda: time_to_first(look_ups.line_times, power_off) < math.inf, power_off)
    if look_ups.has_ended:
        raise look_ups.error("has ended")
    return pause, time_to_first(look_ups.line_times, power_off)
