"""Empty clusters of Flotilla and etcd with three replicas by default, which sync every write."""

from __future__ import annotations

import http.client
import json
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from processes import Failure, last_lines, running

REPLICAS = 3
READY_SECONDS_MAX = 60


@dataclass(frozen=True)
class Cluster:
    # The addresses that a client is given, separated by commas.
    endpoints: str
    pids: Sequence[int]
    # The address of each of Flotilla's stores, by its process id.
    stores: Mapping[int, str] = field(default_factory=dict)


def wait_for(find: Callable[[], str | None], servers: Sequence[subprocess.Popen[str]], log: Path) -> str:
    """Calls `find` until it has a result, and fails if a server ends before."""
    deadline = time.monotonic() + READY_SECONDS_MAX
    while (found := find()) is None:
        if time.monotonic() > deadline or any(server.poll() is not None for server in servers):
            raise Failure(f"{log.stem} did not start:\n{last_lines(log.read_text(errors='replace'))}")
        time.sleep(0.05)
    return found


@contextmanager
def flotilla(
    binary: Path, work: Path, stores: int = REPLICAS, flags: Sequence[str] = (), variables: Sequence[str] = ()
) -> Iterator[Cluster]:
    """Stores and a scheduler. The playground gets the `flags`, and the environment `variables` as NAME=VALUE."""
    ready_file, log = work / "ready.json", work / "flotilla.log"

    def read_ready_file() -> str | None:
        text = ready_file.read_text() if ready_file.exists() else ""
        return text if text.rstrip().endswith("}") else None

    # With its own state directory, this is not the playground that the user's commands find.
    command = ["env", f"XDG_STATE_HOME={work}", *variables, str(binary), "playground", f"--stores={stores}", "--port=0"]
    command += [f"--data-dir={work}/data", f"--ready-file={ready_file}", *flags]
    with log.open("w") as output, running(command, output) as playground:
        ready = json.loads(wait_for(read_ready_file, [playground], log))
        servers = {int(process["pid"]): process for process in ready["processes"]}
        addresses = {pid: server["address"] for pid, server in servers.items() if server["name"].startswith("store")}
        yield Cluster(",".join(ready["endpoints"]), list(servers), addresses)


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
        except (OSError, http.client.HTTPException, ValueError, KeyError):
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
        leader = wait_for(lambda: etcd_leader(clients), members, log)
        yield Cluster(",".join(clients) if all_members else leader, [member.pid for member in members])
