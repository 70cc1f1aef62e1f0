"""Clusters on loopback whose servers can each be restarted with another binary."""

import contextlib
import http.client
import json
import os
import ssl
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from commands import STEP_SECONDS_MAX, Process
from polling import wait_until
from seaweed import clean_environment, free_ports

LOG_CHARACTERS_SHOWN = 2000
# These errors mean that a server is away, or has refused a request.
HTTP_ERRORS = (OSError, http.client.HTTPException)
UNUSED_PORTS = free_ports(100)
# The certificate with which requests go to each server that has a token.
TLS_BY_ADDRESS: dict[str, ssl.SSLContext] = {}


def new_binary() -> Path:
    return Path(os.environ["FLOTILLA_BIN"]).resolve()


def new_address() -> str:
    return f"127.0.0.1:{UNUSED_PORTS.pop()}"


@contextlib.contextmanager
def request(
    address: str, path: str, body: object = None, seconds: float = STEP_SECONDS_MAX, tls: ssl.SSLContext | None = None
) -> Iterator[http.client.HTTPResponse]:
    """Gets a page, or posts a body as JSON. Any status but 200 raises `OSError`."""
    connection: http.client.HTTPConnection
    if context := tls or TLS_BY_ADDRESS.get(address):
        connection = http.client.HTTPSConnection(address, timeout=seconds, context=context)
    else:
        connection = http.client.HTTPConnection(address, timeout=seconds)
    with contextlib.closing(connection):
        if body is None:
            connection.request("GET", path)
        else:
            connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        with connection.getresponse() as response:
            if response.status != 200:
                raise OSError(f"{address}{path}: {response.status} {response.read()!r}")
            yield response


class Server:
    """A server keeps its address and its directory across restarts. Its role is the verb that starts it."""

    binary: Path
    process: Process

    def __init__(self, cluster: Cluster, role: str, address: str, *options: str) -> None:
        self.cluster = cluster
        self.role = role
        self.address = address
        self.options = options
        self.directory = cluster.directory / f"{role}-{address.split(':')[1]}"
        if cluster.tls:
            TLS_BY_ADDRESS[address] = cluster.tls

    def __repr__(self) -> str:
        return f"{self.role} at {self.address}"

    def start(self, binary: Path) -> None:
        if self.role == "etcd":
            place = [f"--listen={self.address}"]
        else:
            place = [f"--addr={self.address}", f"--data-dir={self.directory}"]
        self.binary = binary
        self.process = self.cluster.start_service(binary, self.role, *place, *self.options)

    def is_ready(self) -> bool:
        with contextlib.suppress(*HTTP_ERRORS), request(self.address, "/readyz"):
            return True
        return False

    def wait_until_ready(self) -> None:
        wait_until(f"the {self} is ready", lambda: self.is_ready() or not self.process.is_running())
        assert self.process.is_running(), f"the {self} has ended"

    def stop(self) -> None:
        stop(self.process)

    def restart(self, binary: Path) -> None:
        self.stop()
        self.start(binary)
        self.wait_until_ready()


def stop(process: Process) -> None:
    assert process.is_running(), f"{process.name} has ended by itself"
    process.child.terminate()
    process.ends()


class Cluster:
    """Its commands use the binary `client`. Its processes end with `stack`, and its files are then removed."""

    def __init__(self, stack: contextlib.ExitStack, client: Path) -> None:
        self.stack = stack
        self.client = client
        self.servers: list[Server] = []
        self.services: list[Process] = []
        self.endpoints = ""
        self.environment = {**clean_environment(), "FLOTILLA_RESERVE_DISK_BYTES": "0", "FLOTILLA_TIMEOUT": "1m"}
        self.tls: ssl.SSLContext | None = None
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flotilla-upgrade-")))
        stack.push(self.show_logs)

    def show_logs(self, failure: object, *_: object) -> None:
        """After a failure, prints the last messages of the services that have not stopped cleanly."""
        for service in self.services:
            if failure and service.child.returncode:
                print(f"\n{service.name}:\n{service.stderr()[-LOG_CHARACTERS_SHOWN:]}", flush=True)

    def use_new_token(self, binary: Path) -> None:
        """Gives a token to all later servers and commands, and a program's certificate to all requests."""
        self.environment["FLOTILLA_TOKEN"] = self.spawn(binary, "token", "create").ends().strip()
        self.tls = self.certificate("program", binary)

    def certificate(self, name: str, binary: Path) -> ssl.SSLContext:
        files = self.directory / "certs"
        self.spawn(binary, "cert", "create", str(files), f"--client={name}").ends()
        context = ssl.create_default_context(cafile=files / "ca.pem")
        context.load_cert_chain(files / f"{name}.pem", files / f"{name}.key")
        return context

    def spawn(self, binary: Path, *args: str) -> Process:
        return Process([str(binary), *args], self.environment, self.directory)

    def start_service(self, binary: Path, *args: str) -> Process:
        service = self.spawn(binary, *args)
        self.stack.callback(service.kill)
        self.services.append(service)
        return service

    def attempt(self, *args: str, binary: Path | None = None) -> Process:
        """Runs a command to its end, whatever its exit code."""
        command = self.spawn(binary or self.client, f"--endpoints={self.endpoints}", *args)
        try:
            command.child.wait(STEP_SECONDS_MAX)
        finally:
            command.kill()
        return command

    def run(self, *args: str) -> str:
        return self.attempt(*args).ends()

    def json(self, *args: str) -> Any:
        return json.loads(self.run("--output=json", *args))

    def add(self, role: str, address: str, *options: str) -> Server:
        server = Server(self, role, address, *options)
        self.servers.append(server)
        self.endpoints = self.endpoints or address
        return server

    def with_role(self, *roles: str) -> list[Server]:
        """Returns the servers in the order of these roles."""
        return [server for role in roles for server in self.servers if server.role == role]

    def gateways(self) -> list[str]:
        return [server.address for server in self.with_role("node", "etcd")]

    def add_nodes(self) -> None:
        addresses = [new_address() for _ in range(3)]
        self.endpoints = ",".join(addresses)
        for address in addresses:
            self.add("node", address, f"--peers={self.endpoints}")

    def add_separate_processes(self) -> None:
        schedulers = {name: new_address() for name in "abc"}
        self.endpoints = ",".join(schedulers.values())
        peers = ",".join(f"{name}={address}" for name, address in schedulers.items())
        for name, address in schedulers.items():
            self.add("scheduler", address, f"--name={name}", f"--peers={peers}")
        for role in ["store"] * 3 + ["etcd"] * 2:
            self.add(role, new_address(), f"--schedulers={self.endpoints}")

    def start(self, binary: Path) -> None:
        for server in self.servers:
            server.start(binary)
        for server in self.servers:
            server.wait_until_ready()

    def start_playground(self, data: Path, schedulers: int, stores: int) -> Process:
        shape = [f"--schedulers={schedulers}", f"--stores={stores}", "--store-setting=reserve_disk_bytes=0"]
        options = ["--port=0", "--print=json", f"--data-dir={data}", *shape]
        playground = self.start_service(self.client, "playground", *options)
        # A playground that gets SIGTERM waits for its servers.
        self.stack.callback(playground.child.wait, STEP_SECONDS_MAX)
        self.stack.callback(playground.child.terminate)
        report = playground.files / "out"
        wait_until("the playground serves", lambda: "\n" in report.read_text() or not playground.is_running())
        assert playground.is_running(), "the playground has ended"
        self.endpoints = ",".join(json.loads(report.read_text())["endpoints"])
        return playground

    def wait_for_upgrade_state(self, *states: str) -> Any:
        """Returns the first status with one of these states in which all servers report."""
        status: dict[str, Any] = {}

        def has_state() -> bool:
            status.update(self.json("upgrade", "status"))
            return status["state"] in states and not any(server["silent"] for server in status["servers"])

        try:
            wait_until(f"the upgrade is {' or '.join(states)}", has_state, interval=0.5)
        except AssertionError as error:
            raise AssertionError(f"the last status was {status}") from error
        return status
