"""Empty clusters of Flotilla and etcd with three replicas by default, which sync every write.

This file also has the waits for such clusters. A wait that times out raises `Failure`.
"""

import http.client
import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[2] / path) for path in ["src/test-cluster", "tests/support"]]
import polling
from playground import WITH_DISK_RESERVE, Playground
from processes import Failure, last_lines, running

REPLICAS = 3
READY_SECONDS_MAX = 60
SETTLE_SECONDS_MAX = 180


@dataclass(frozen=True)
class Cluster:
    # The addresses that a client is given, separated by commas.
    endpoints: str
    pids: Sequence[int]
    # The address of each of Flotilla's stores, by its process id.
    stores: Mapping[int, str] = field(default_factory=dict)


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    polling.wait_until(what, condition, seconds=SETTLE_SECONDS_MAX, failure=Failure)


def wait_for_start[Result](
    find: Callable[[], Result | None], servers: Sequence[subprocess.Popen[str]], log: Path
) -> Result:
    """Calls `find` until it has a result, and fails if a server ends before."""

    def failure(reason: str) -> Failure:
        return Failure(f"{log.stem} did not start ({reason}):\n{last_lines(log.read_text(errors='replace'))}")

    def attempt() -> Result | None:
        if any(server.poll() is not None for server in servers):
            raise failure("a process has ended")
        return find()

    return polling.wait_until("it is ready", attempt, seconds=READY_SECONDS_MAX, interval=0.05, failure=failure)


def until_it_succeeds(request: Callable[[], None]) -> None:
    """Repeats a request to a server that is starting. The interval is short, because the start is timed."""
    errors = (OSError, http.client.HTTPException, Failure)
    try:
        polling.retry(request, errors, seconds=READY_SECONDS_MAX, interval=0.005)
    except errors as error:
        raise Failure(f"a server did not start: {error}") from error


@contextmanager
def flotilla(
    binary: Path,
    work: Path,
    stores: int = REPLICAS,
    flags: Sequence[str] = (),
    variables: Mapping[str, str] | None = None,
) -> Iterator[Cluster]:
    """Stores and a scheduler, with their data in a folder of `work`. The playground gets `flags` and `variables`."""
    environment = {**os.environ, "TMPDIR": str(work), "XDG_STATE_HOME": str(work), **(variables or {})}
    try:
        playground = Playground(WITH_DISK_RESERVE, *flags, stores=stores, binary=binary, environment=environment)
    except RuntimeError as error:
        raise Failure(str(error)) from error
    with playground:
        servers = {int(process["pid"]): process for process in playground.report["processes"]}
        addresses = {pid: server["address"] for pid, server in servers.items() if server["name"].startswith("store")}
        yield Cluster(",".join(playground.endpoints), list(servers), addresses)


@contextmanager
def nodes(binary: Path, work: Path) -> Iterator[Cluster]:
    """Three nodes with default settings, with their data in a folder of `work`."""
    environment = {**os.environ, "TMPDIR": str(work), "XDG_STATE_HOME": str(work)}
    try:
        playground = Playground(WITH_DISK_RESERVE, nodes=REPLICAS, binary=binary, environment=environment)
    except RuntimeError as error:
        raise Failure(str(error)) from error
    with playground:
        pids = [int(process["pid"]) for process in playground.report["processes"]]
        yield Cluster(",".join(playground.endpoints), pids)


def free_addresses(count: int) -> list[str]:
    # All listeners are open at the same time, so that the ports differ.
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


def etcd_leader(addresses: Sequence[str]) -> str | None:
    """The address of the leader, once all members answer."""
    leader = None
    for address in addresses:
        try:
            with closing(http.client.HTTPConnection(address, timeout=1)) as connection:
                connection.request("POST", "/v3/maintenance/status", "{}")
                status = json.load(connection.getresponse())
            if status["leader"] == status["header"]["member_id"]:
                leader = address
        except OSError, http.client.HTTPException, ValueError, KeyError:
            return None
    return leader


@contextmanager
def etcd(binary: Path, work: Path, all_members: bool, count: int = REPLICAS) -> Iterator[Cluster]:
    """So many members. Clients get the address of the leader, or with `all_members` those of all."""
    addresses = free_addresses(2 * count)
    clients, peers = addresses[:count], addresses[count:]
    initial = ",".join(f"m{number}=http://{peer}" for number, peer in enumerate(peers))
    log = work / "etcd.log"
    with log.open("w") as output, ExitStack() as stack:
        members = []
        for number, (client, peer) in enumerate(zip(clients, peers)):
            command = [str(binary), f"--name=m{number}", f"--data-dir={work}/m{number}", "--log-level=error"]
            command += [f"--listen-client-urls=http://{client}", f"--advertise-client-urls=http://{client}"]
            command += [f"--listen-peer-urls=http://{peer}", f"--initial-advertise-peer-urls=http://{peer}"]
            command += [f"--initial-cluster={initial}", f"--quota-backend-bytes={8 << 30}"]
            members.append(stack.enter_context(running(command, output)))
            # After SIGTERM, a leader spends seconds on a transfer to members that have stopped.
            stack.callback(members[-1].kill)
        leader = wait_for_start(lambda: etcd_leader(clients), members, log)
        yield Cluster(",".join(clients) if all_members else leader, [member.pid for member in members])
