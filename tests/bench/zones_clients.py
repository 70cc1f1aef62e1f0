"""Measures TiKV's published clients across a power-off.

Each client has a writer under tests/clients, whose argument is `raw` or `transactional`. It connects once to
FLOTILLA_ENDPOINTS, and then writes new keys under KEY_PREFIX, one at a time and 100 ms apart. It prints a line to stdout
for each success, and to stderr for each failure. It adds no time limit to those of the client.
"""

import math
import os
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from unittest import SkipTest

import toolchains
from machines import Machine, Program
from processes import Failure, say
from report import table
from toolchains import CACHE, CHECKOUT, EXAMPLES
from zones_clusters import SCHEDULER_PORT, Cluster, Placement, Setup, endpoints, running_cluster
from zones_figures import RECOVERY_SECONDS_MAX, time_to_first
from zones_power import observe_pauses, power_off_first_machine, wait_for_recovery

SOURCES = CHECKOUT / "tests/clients"
OFF_SECONDS_BEFORE_NEW_CLIENTS = 5
# A writer has this long to start before the next one competes with it for the processors.
START_SECONDS = 2


def python_writer() -> list[str]:
    return ["env", f"PYTHONPATH={toolchains.python_client()}", sys.executable, str(SOURCES / "python/writer.py")]


def go_writer(version: str, module: Path) -> list[str]:
    binary = CACHE / f"writer-go-{version}"
    toolchains.go("build", f"-modfile={module}", "-o", binary, cwd=SOURCES / "go/writer")
    return [str(binary)]


def java_writer() -> list[str]:
    libraries = toolchains.java_libraries()
    classes = CACHE / "writer-java"
    sources = [SOURCES / "java/Writer.java", SOURCES / "java/Connection.java"]
    toolchains.run("javac", "-proc:none", "-cp", libraries, "-d", classes, *sources)
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{libraries}:{classes}", "Writer"]


def rust_writer() -> list[str]:
    if compiled := os.environ.get("RUST_WRITER"):
        return [compiled]
    toolchains.require("Cargo", shutil.which("cargo"))
    target = CACHE.parent / "peers"
    toolchains.run("cargo", "build", "--example=writer", f"--target-dir={target}", cwd=SOURCES / "rust")
    return [str(target / "debug/examples/writer")]


# Each of these prepares the writer of a client, and returns its command.
CLIENTS: dict[str, Callable[[], list[str]]] = {
    "python": python_writer,
    "rust": rust_writer,
    "go-2.0.7": partial(go_writer, "2.0.7", EXAMPLES / "go/go.mod"),
    "go-2.0.8": partial(go_writer, "2.0.8", SOURCES / "go/go.mod"),
    "java": java_writer,
}


@dataclass(frozen=True)
class Writer:
    client: str
    kind: str
    command: Sequence[str]

    def start(self, cluster: Cluster, given_machines: Sequence[Machine]) -> Program:
        name = f"{self.client}-{self.kind}"
        variables = [f"FLOTILLA_ENDPOINTS={endpoints(given_machines, SCHEDULER_PORT)}", f"KEY_PREFIX={name}/"]
        program = cluster.client.start(name, ["env", *variables, *self.command, self.kind])
        program.has_line(within_seconds=START_SECONDS)
        return program


def prepare_writers(clients: Sequence[str]) -> list[Writer]:
    writers = []
    for client in clients:
        say(f"preparing the client {client}")
        try:
            command = CLIENTS[client]()
        except SkipTest as reason:
            say(f"  {reason}")
            continue
        writers += [Writer(client, kind, command) for kind in ["raw", "transactional"]]
    if not writers:
        raise Failure("none of the chosen clients can run on this host")
    return writers


def outcome(program: Program, seconds: float) -> str:
    if program.has_ended:
        return f"ends with exit code {program.process.wait()}"
    return f"no write in {RECOVERY_SECONDS_MAX} s" if seconds > RECOVERY_SECONDS_MAX else f"{seconds:.1f} s"


def connected_clients(setup: Setup, writers: Sequence[Writer]) -> list[str]:
    """Returns the pause of each writer when the leading machine loses power."""
    with running_cluster(setup, "flotilla", Placement.FIRST) as cluster:
        programs = [writer.start(cluster, cluster.machines) for writer in writers]
        power_off = power_off_first_machine(cluster, programs)
        return list(map(outcome, programs, observe_pauses(programs, power_off)))


def new_clients(setup: Setup, writers: Sequence[Writer], gets_all_addresses: bool) -> list[str]:
    """Returns the time from each writer's start to its first write, while a machine that leads nothing is off."""
    programs: list[Program] = []
    starts: list[float] = []

    def waits() -> list[float]:
        return [time_to_first(program.line_times, start) for program, start in zip(programs, starts)]

    with running_cluster(setup, "flotilla", Placement.LAST) as cluster:
        power_off_first_machine(cluster, writers=[])
        time.sleep(OFF_SECONDS_BEFORE_NEW_CLIENTS)
        given_machines = cluster.machines if gets_all_addresses else cluster.machines[1:]
        for writer in writers:
            starts.append(time.monotonic())
            programs.append(writer.start(cluster, given_machines))
        wait_for_recovery(lambda: math.inf not in waits(), starts[-1])
        return list(map(outcome, programs, waits()))


def clients_table(setup: Setup, clients: Sequence[str]) -> str:
    writers = prepare_writers(clients)
    pauses = connected_clients(setup, writers)
    with_live_addresses = new_clients(setup, writers, gets_all_addresses=False)
    with_all_addresses = new_clients(setup, writers, gets_all_addresses=True)
    columns = {
        "TiKV's client": [f"{writer.client}, {writer.kind}" for writer in writers],
        "pause when the leading machine loses power": pauses,
        "first write of a new client while a machine that leads nothing is off": with_live_addresses,
        "the same if the client is also given that machine's address": with_all_addresses,
    }
    return table(list(columns), list(zip(*columns.values())))
