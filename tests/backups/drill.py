"""Loses a whole cluster under load, and gets it back with the commands of the manual.

A machine is an address on loopback and a directory. The commands run as they are printed, with the variables that the
manual lists.
"""

import os
import random
import re
import shutil
import socket
import time
from collections.abc import Callable
from pathlib import Path

from commands import Process
from harness import FLOTILLA, Case
from polling import wait_until
from toolchains import CHECKOUT, kubernetes_programs
from writers import Writer, etcdctl, read, read_etcd, timestamp, write_etcd, write_raw, write_transactional

# A timestamp has milliseconds above 18 logical bits.
SECOND = 1000 << 18
LOAD_SECONDS = 30
PORTS = [2379, 20160, 23790]
NODE = "flotilla node --addr $HOST:2379 --join $S --data-dir $DATA"
SEPARATE_SERVERS = "docs/operate/separate-servers.md"
SPACES: list[list[str]] = [[], ["--txn"]]


def documented_steps(heading: str, page: str = "docs/operate/recovery.md") -> list[list[str]]:
    """The commands of each block between a heading and the next one."""
    section = (CHECKOUT / page).read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    return [re.findall(r"(?m)^ *\$ (.*)", block) for block in re.findall(r"(?s)```console(.*?)```", section)]


class Machines:
    """Three new machines. The commands of the case go to them from now on."""

    def __init__(self, case: Case, etcd_port: int) -> None:
        self.case = case
        network = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
        self.hosts = {name: f"{network}.{number}" for number, name in enumerate("abc", 1)}
        self.disks = case.directory / network
        self.services: list[Process] = []
        # This fails if another program would get the requests.
        for host in self.hosts.values():
            for port in PORTS:
                socket.create_server((host, port)).close()
        schedulers = ",".join(f"{host}:2379" for host in self.hosts.values())
        case.environment.update(
            P=",".join(f"{name}={host}:2379" for name, host in self.hosts.items()),
            S=schedulers,
            FLOTILLA_ENDPOINTS=schedulers,
            ETCDCTL_ENDPOINTS=",".join(f"{host}:{etcd_port}" for host in self.hosts.values()),
        )

    def shell(self, command: str, name: str = "a") -> Process:
        variables = {"NAME": name, "HOST": self.hosts[name], "DATA": str(self.disks / name)}
        variables["PATH"] = f"{Path(FLOTILLA).parent}:{os.environ['PATH']}"
        variables["FLOTILLA_RESERVE_DISK_BYTES"] = "0"
        return self.case.spawn(["bash", "-uc", f"exec {command}"], variables)

    def start_on_each(self, commands: list[str]) -> None:
        self.services += [self.shell(command, name) for command in commands for name in self.hosts]

    def repeat_until_success(self, command: str) -> None:
        def succeeds() -> bool:
            for service in self.services:
                assert service.is_running(), service.stderr()
            return self.shell(command).child.wait() == 0

        wait_until(f"`{command}` succeeds", succeeds, interval=1)

    def follow(self, command: str) -> Process:
        follower = self.shell(command)
        self.services.append(follower)
        wait_until("the follower has a base", lambda: follower.has_said("following"))
        return follower

    def lose(self) -> None:
        for service in self.services:
            assert service.is_running(), service.stderr()
        for service in self.services:
            service.child.kill()
        for service in self.services:
            service.child.wait()
        shutil.rmtree(self.disks)


def drill_of_nodes(case: Case) -> None:
    [[restore]] = documented_steps("Restore nodes")

    def start(command: str) -> tuple[Machines, str]:
        machines = Machines(case, etcd_port=2379)
        machines.start_on_each([NODE])
        founding = machines.shell(command)
        founding.ends()
        return machines, founding.stderr()

    drill(case, lambda: start("flotilla init")[0], lambda: start(restore))


def drill_of_separate_servers(case: Case) -> None:
    [[*servers, gateway]] = documented_steps("Start", SEPARATE_SERVERS)
    [[status, inspect, restore, raise_revision, _]] = documented_steps("Restore separate servers", SEPARATE_SERVERS)

    def start_servers() -> Machines:
        machines = Machines(case, etcd_port=23790)
        machines.start_on_each(servers)
        machines.repeat_until_success(status)
        return machines

    def start_old() -> Machines:
        old = start_servers()
        old.start_on_each([gateway])
        return old

    def start_new() -> tuple[Machines, str]:
        new = start_servers()
        new.shell(inspect).ends()
        printed = new.shell(restore).ends()
        new.shell(raise_revision).ends()
        new.start_on_each([gateway])
        return new, printed

    drill(case, start_old, start_new)


def drill(case: Case, start_old: Callable[[], Machines], start_new: Callable[[], tuple[Machines, str]]) -> None:
    """`start_new` restores the backup, and also returns what the restore has printed."""
    kubernetes_programs()
    [[follow]] = documented_steps("Everything is lost")
    [[*_, follow_again]] = documented_steps("Restore separate servers", SEPARATE_SERVERS)
    case.environment.update(BACKUP=f"{case.url}/old", NEW_BACKUP=f"{case.url}/new")

    old = start_old()
    for space in SPACES:
        case.start("load", "--generate=2000", "--key-prefix=stock/", *space).ends()
        case.start("region", "split", "shop/500", *space).ends()
    stock = [read(case, "stock/", *space) for space in SPACES]
    # A write that is under way at the loss must not reach the new cluster.
    clients = case.copy()
    writers = [Writer(clients, write) for write in [write_raw, write_transactional, write_etcd]]
    wait_until("all kinds of data exist", lambda: all(len(writer.steps) > 3 or writer.error for writer in writers))
    follower = old.follow(follow)
    time.sleep(LOAD_SECONDS)
    case.url = case.environment["BACKUP"]
    case.check_progress(follower)
    covered = int(case.json("backup", "verify", case.url)["timestamp"])
    lost_at = timestamp(case)
    for writer in writers:
        assert not writer.error, writer.error
        writer.stopping.set()
    old.lose()

    new, printed = start_new()
    [moment] = map(int, re.findall(r"as of.*\((\d+)\)", printed))
    assert moment >= covered

    assert [read(case, "stock/", *space) for space in SPACES] == stock
    compare(case, writers, moment)
    case.url = case.environment["NEW_BACKUP"]
    case.check_progress(new.follow(follow_again))
    writes = [len(writer.steps) - 1 for writer in writers]
    print(f"drill: the last {(lost_at - moment) / SECOND:.1f} s were lost; raw, transactional, etcd writes: {writes}")


def compare(case: Case, writers: list[Writer], moment: int) -> None:
    raw, transactional, etcd = writers
    restored = read(case, "shop/")
    # A raw write that was under way at the moment may have reached only some of its regions.
    states = raw.states(moment, moment)
    for key in set(restored).union(*states):
        allowed = {state.get(key) for state in states}
        assert restored.get(key) in allowed, f"the raw key {key} has {restored.get(key)}, and not one of {allowed}"
    # There are two states only if a write was under way at the moment, and its commit timestamp is unknown.
    assert read(case, "shop/", "--txn") in transactional.states(moment, moment)
    assert read_etcd(case) in etcd.states(moment, moment)
    revision = etcdctl(case, "put", "after", "the loss")["header"]["revision"]
    assert revision > len(etcd.steps) + 1, f"revision {revision} was not raised above the lost ones"
