"""Starts the clusters of the benchmarks: three servers on loopback, which are empty and sync every write.

All connections have mutual TLS. Nodes have a token, and members of etcd have certificates from openssl.
"""

import http.client
import json
import os
import socket
import ssl
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))
import polling
from processes import Failure, last_lines, output_of, running

SERVERS = 3
READY_SECONDS_MAX = 120
# A node sets this much of its disk aside when it starts. The default would only slow the start down.
RESERVE_DISK_BYTES = 32 << 20


@dataclass(frozen=True)
class Cluster:
    binary: str
    is_flotilla: bool
    endpoints: Sequence[str]
    pids: Sequence[int]
    # This directory has ca.pem, the .pem and .key of `program` and of `operator`, who is an admin.
    # Nodes also have the file `token` there.
    certificates: str


def free_addresses(count: int) -> list[str]:
    # All listeners are open at the same time, so that the ports differ.
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


def environment(work: Path) -> dict[str, str]:
    """The caller's variables, without those that would change a setting or name another cluster."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTILLA_", "ETCD_"))}
    return {**kept, "TMPDIR": str(work), "FLOTILLA_RESERVE_DISK_BYTES": str(RESERVE_DISK_BYTES)}


@contextmanager
def servers(
    commands: Sequence[Sequence[str]], work: Path, is_flotilla: bool, is_ready: Callable[[], bool]
) -> Iterator[list[int]]:
    """Runs a server for each command, and yields their process ids once the cluster is ready."""
    log = work / "servers.log"

    def failure(reason: str) -> Failure:
        return Failure(f"{commands[0][0]} did not start ({reason}):\n{last_lines(log.read_text(errors='replace'))}")

    def has_started() -> bool:
        if any(process.poll() is not None for process in processes):
            raise failure("a process has ended")
        return is_ready()

    with log.open("w") as output, ExitStack() as stack:
        processes = [stack.enter_context(running(command, output, environment(work))) for command in commands]
        # All stop at once. An instrumented build of Flotilla writes its counts only at an orderly end. After SIGTERM,
        # etcd's leader would spend seconds on a transfer to members that have stopped.
        for process in processes:
            stack.callback(process.terminate if is_flotilla else process.kill)
        polling.wait_until("the cluster is ready", has_started, seconds=READY_SECONDS_MAX, failure=failure)
        yield [process.pid for process in processes]


@contextmanager
def nodes(binary: Path, work: Path) -> Iterator[Cluster]:
    """Nodes with a token, started as docs/operate/nodes.md says. Their files are in the new directory `work`."""
    certificates, addresses = work / "certificates", free_addresses(SERVERS)
    certificates.mkdir(parents=True)
    token = certificates / "token"
    token.touch(mode=0o600)
    token.write_text(output_of([str(binary), "token", "create"], environment(work)))

    def with_token(*arguments: str) -> list[str]:
        return [str(binary), *arguments, f"--token-file={token}"]

    def flotilla(*arguments: str) -> str:
        return output_of(with_token(*arguments), environment(work))

    flotilla("cert", "create", str(certificates), "--client=program")
    flotilla("cert", "create", str(certificates), "--client=operator", "--role=admin")
    join = ",".join(addresses)
    commands = [
        with_token(
            "node", f"--name=node-{number}", f"--addr={address}", f"--join={join}", f"--data-dir={work}/{number}"
        )
        for number, address in enumerate(addresses, start=1)
    ]
    is_founded = False

    def is_ready() -> bool:
        nonlocal is_founded
        if not is_founded and all(answers(address, "/livez", certificates) for address in addresses):
            flotilla("init", f"--endpoints={addresses[0]}", f"--timeout={READY_SECONDS_MAX}s")
            is_founded = True
        if not is_founded or not all(answers(address, "/readyz", certificates) for address in addresses):
            return False
        # Until then, a write may need fewer than three copies.
        machines = json.loads(flotilla("node", "ls", f"--endpoints={join}", "--output=json"))["machines"]
        return [machine["may_fail"] for machine in machines] == [True] * SERVERS

    with servers(commands, work, is_flotilla=True, is_ready=is_ready) as pids:
        yield Cluster(str(binary), True, addresses, pids, str(certificates))


@contextmanager
def members(binary: Path, work: Path, is_flotilla: bool) -> Iterator[Cluster]:
    """Members of etcd, or nodes that are started with etcd's flags. Their files are in the new directory `work`."""
    certificates, addresses = work / "certificates", free_addresses(2 * SERVERS)
    create_certificates(certificates)
    clients, peers = addresses[:SERVERS], addresses[SERVERS:]
    initial = ",".join(f"m{number}=https://{peer}" for number, peer in enumerate(peers))
    shared = [str(binary), "as-etcd"] if is_flotilla else [str(binary)]
    shared += [f"--initial-cluster={initial}", f"--quota-backend-bytes={8 << 30}", "--log-level=error"]
    for port in ["--", "--peer-"]:
        shared += [f"{port}cert-file={certificates}/member.pem", f"{port}key-file={certificates}/member.key"]
        shared += [f"{port}trusted-ca-file={certificates}/ca.pem", f"{port}client-cert-auth"]
    commands = []
    for number, (client, peer) in enumerate(zip(clients, peers)):
        command = [*shared, f"--name=m{number}", f"--data-dir={work}/{number}"]
        command += [f"--listen-client-urls=https://{client}", f"--advertise-client-urls=https://{client}"]
        command += [f"--listen-peer-urls=https://{peer}", f"--initial-advertise-peer-urls=https://{peer}"]
        commands.append(command)

    def is_ready() -> bool:
        return all(answers(client, "/health", certificates) for client in clients)

    with servers(commands, work, is_flotilla, is_ready) as pids:
        yield Cluster(str(binary), is_flotilla, clients, pids, str(certificates))


def create_certificates(directory: Path) -> None:
    """Creates an authority, and the certificates of members and clients. All keys are P-256."""
    directory.mkdir(parents=True)

    def create(name: str, *options: str) -> None:
        command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
        command += ["-config", os.devnull, "-subj", f"/CN={name}"]
        output_of([*command, "-keyout", f"{directory}/{name}.key", "-out", f"{directory}/{name}.pem", *options])

    create("ca", "-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=keyCertSign")
    signed = ["-CA", f"{directory}/ca.pem", "-CAkey", f"{directory}/ca.key"]
    for client in ["program", "operator"]:
        create(client, *signed, "-addext", "extendedKeyUsage=clientAuth")
    usage = "extendedKeyUsage=serverAuth,clientAuth"
    create("member", *signed, "-addext", usage, "-addext", "subjectAltName=IP:127.0.0.1")


def answers(address: str, path: str, certificates: Path) -> bool:
    context = ssl.create_default_context(cafile=certificates / "ca.pem")
    context.load_cert_chain(certificates / "operator.pem", certificates / "operator.key")
    try:
        with closing(http.client.HTTPSConnection(address, timeout=5, context=context)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status == http.HTTPStatus.OK
    except OSError, http.client.HTTPException:
        return False
