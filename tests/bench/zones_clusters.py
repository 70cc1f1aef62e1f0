"""New clusters of Flotilla and etcd on three machines of a lab, with default settings and leaders in known places."""

import json
import shutil
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum
from functools import partial
from pathlib import Path
from typing import Any

import binaries
import polling
from machines import Lab, LabError, Machine, Program, running_lab
from processes import say

ROUND_TRIP_MS = 2
READY_SECONDS_MAX = 60
SCHEDULER_PORT = 2379
STORE_PORT = 20160
ETCD_API_PORT = 23790
ETCD_PEER_PORT = 2380
# Both systems run in plaintext. Earlier releases ignore the variable, and would refuse the flag.
INSECURE = ["env", "FLOTILLA_INSECURE=true"]


class Placement(Enum):
    """Where the leaders are among the machines, in the order in which servers and clients are given their addresses."""

    FIRST = "the first machine leads everything"
    LAST = "the last machine leads everything"
    APART = "the second machine leads the regions, and the last the schedulers"


@dataclass(frozen=True)
class Setup:
    flotilla: Path
    # Without a binary, etcd is built from its Go module.
    etcd: Path | None
    data: Path
    kept_logs: Path | None


def endpoints(machines: Sequence[Machine], port: int) -> str:
    return ",".join(f"{machine.address}:{port}" for machine in machines)


def etcd_client(machines: Sequence[Machine], *arguments: str) -> list[str]:
    """Returns a command of tests/bench/etcd-client."""
    return [str(binaries.etcd_client()), endpoints(machines, ETCD_API_PORT), *arguments]


class Cluster(ABC):
    def __init__(self, setup: Setup, lab: Lab, work: Path) -> None:
        self.setup = setup
        self.lab = lab
        self.work = work
        self.machines = list(lab.machines[:-1])
        self.client = lab.machines[-1]
        self.servers: list[Program] = []
        self.placed_leaders: set[Machine] = set()

    @abstractmethod
    def start(self, placement: Placement) -> None:
        """Starts the servers, and waits until they serve."""

    @abstractmethod
    def leaders(self) -> set[Machine]:
        """Returns the machines that lead something now."""

    def check_servers(self) -> None:
        for server in self.servers:
            if server.has_ended:
                raise server.error("has ended")

    def check_placement(self) -> None:
        self.check_servers()
        if self.retry(self.leaders) != self.placed_leaders:
            say("  warning: a leader has moved, so the figures of this cluster are for another placement")

    def retry[Result](self, step: Callable[[], Result]) -> Result:
        """Repeats a step that fails until the servers are ready for it."""
        return polling.retry(step, (LabError,), seconds=READY_SECONDS_MAX, precondition=self.check_servers)

    def order_machines(self, leader: Machine, placement: Placement) -> None:
        """Orders the machines around the winner of the first election, which saves moving its leadership."""
        followers = [machine for machine in self.machines if machine is not leader]
        self.machines = [leader, *followers] if placement is Placement.FIRST else [*followers, leader]

    def put_through_each_machine(self) -> None:
        with self.client.running("first-puts", etcd_client(self.machines, "on-demand", "put")) as program:
            for index in range(len(self.machines)):
                program.ask(str(index))


class Etcd(Cluster):
    def start(self, placement: Placement) -> None:
        peer_urls = {machine.name: f"http://{machine.address}:{ETCD_PEER_PORT}" for machine in self.machines}
        members = ",".join(f"{name}={url}" for name, url in peer_urls.items())
        for machine in self.machines:
            client_url = f"http://{machine.address}:{ETCD_API_PORT}"
            command = [
                str(self.setup.etcd or binaries.etcd()),
                f"--name={machine.name}",
                f"--data-dir={self.work}/etcd-{machine.name}",
                f"--initial-cluster={members}",
                f"--listen-peer-urls={peer_urls[machine.name]}",
                f"--initial-advertise-peer-urls={peer_urls[machine.name]}",
                f"--listen-client-urls={client_url}",
                f"--advertise-client-urls={client_url}",
            ]
            self.servers.append(machine.start("etcd", command))
        self.retry(self.put_through_each_machine)
        self.placed_leaders = self.retry(self.leaders)
        [leader] = self.placed_leaders
        self.order_machines(leader, placement)

    def leaders(self) -> set[Machine]:
        named = self.client.run(etcd_client(self.machines, "leader")).strip()
        for machine in self.machines:
            if endpoints([machine], ETCD_API_PORT) == named:
                return {machine}
        raise LabError("etcd has no leader")


class Flotilla(Cluster):
    """Each machine runs a scheduler, a store and a gateway."""

    def start(self, placement: Placement) -> None:
        self.start_schedulers()
        leading_scheduler = self.retry(self.leading_scheduler)
        self.order_machines(leading_scheduler, placement)
        self.start_stores()
        leading_store = self.machines[1] if placement is Placement.APART else leading_scheduler
        self.retry(partial(self.move_region_leaders, leading_store))
        self.placed_leaders = {leading_scheduler, leading_store}
        self.start_gateways()
        self.retry(self.put_through_each_machine)

    def schedulers(self) -> str:
        return endpoints(self.machines, SCHEDULER_PORT)

    def start_schedulers(self) -> None:
        peers = ",".join(f"{machine.name}={machine.address}:{SCHEDULER_PORT}" for machine in self.machines)
        for machine in self.machines:
            address = f"--addr={machine.address}:{SCHEDULER_PORT}"
            data = f"--data-dir={self.work}/scheduler-{machine.name}"
            self.start_server(machine, "scheduler", address, data, f"--name={machine.name}", f"--peers={peers}")

    def start_stores(self) -> None:
        for machine in self.machines:
            address = f"--addr={machine.address}:{STORE_PORT}"
            data = f"--data-dir={self.work}/store-{machine.name}"
            self.start_server(machine, "store", address, data, f"--schedulers={self.schedulers()}")

    def start_gateways(self) -> None:
        for machine in self.machines:
            address = f"--listen={machine.address}:{ETCD_API_PORT}"
            self.start_server(machine, "etcd", address, f"--schedulers={self.schedulers()}")

    def start_server(self, machine: Machine, verb: str, *flags: str) -> None:
        self.servers.append(machine.start(f"flotilla-{verb}", [*INSECURE, self.setup.flotilla, verb, *flags]))

    def command(self, *arguments: str) -> list[str]:
        return [str(self.setup.flotilla), f"--endpoints={self.schedulers()}", "--output=jsonl", *arguments]

    def records(self, *arguments: str) -> list[Any]:
        return [json.loads(line) for line in self.client.run(self.command(*arguments)).splitlines()]

    def leading_scheduler(self) -> Machine:
        names = [member["name"] for member in self.records("members") if member["leads"]]
        for machine in self.machines:
            if machine.name in names:
                return machine
        raise LabError("the schedulers have no leader")

    def store_id(self, machine: Machine) -> str:
        for store in self.records("store", "ls"):
            if store["address"] == endpoints([machine], STORE_PORT):
                return str(store["id"])
        raise LabError(f"the store on machine {machine.name} has not registered")

    def leading_store_ids(self) -> set[str]:
        return {region["leader_store"] for region in self.records("region", "ls")}

    def move_region_leaders(self, machine: Machine) -> None:
        store = self.store_id(machine)
        self.client.run(self.command("balance", "pause"))
        for region in self.records("region", "ls"):
            if region["leader_store"] != store:
                self.client.run(self.command("region", "transfer-leader", region["id"], store, "--wait=10s"))
        if self.leading_store_ids() != {store}:
            raise LabError(f"the regions' leaders have not moved to machine {machine.name}")

    def leaders(self) -> set[Machine]:
        store_ids = self.leading_store_ids()
        leading_stores = {machine for machine in self.machines if self.store_id(machine) in store_ids}
        return {self.leading_scheduler(), *leading_stores}


SYSTEMS: dict[str, type[Cluster]] = {"flotilla": Flotilla, "etcd": Etcd}


def keep_logs(work: Path, destination: Path) -> None:
    destination.mkdir()
    for log in work.glob("*.log"):
        shutil.copy(log, destination)


@contextmanager
def running_cluster(setup: Setup, system: str, placement: Placement) -> Iterator[Cluster]:
    say(f"{system}: {placement.value}")
    with tempfile.TemporaryDirectory(prefix=f"zones-{time.strftime('%H%M%S')}-{system}-", dir=setup.data) as name:
        work = Path(name)
        try:
            with running_lab(["a", "b", "c", "client"], work) as lab:
                lab.set_round_trip(ROUND_TRIP_MS)
                cluster = SYSTEMS[system](setup, lab, work)
                cluster.start(placement)
                yield cluster
        finally:
            if setup.kept_logs:
                keep_logs(work, setup.kept_logs / work.name)
