"""What both cases share: a terminal, the load, and the check after each step."""

import contextlib
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from clients import Client, Load
from lab import Lab, attempt, get, is_ready, succeeds, wait_until
from manual import Terminal
from toolchains import run

KUBECTL = ["kubectl", "--namespace=flotilla"]


class Case:
    """`binary` is the command line outside the pods. Commands inside run in the pod `admin_pod`."""

    admin_pod: str
    load: Load

    def __init__(self, lab: Lab, binary: Path) -> None:
        self.lab = lab
        self.binary = binary
        self.terminal = Terminal(lab.directory / "checkout", binary)
        self.began = time.monotonic()

    def report(self, text: str) -> None:
        print(f"{time.monotonic() - self.began:5.0f} s: {text}", flush=True)

    def in_pod(self, *words: str) -> list[str]:
        return [*KUBECTL, "exec", self.admin_pod, "--", "flotilla", *words]

    def ask(self, *words: str) -> Any:
        return json.loads(run(*self.in_pod(*words, "--output=json")))

    def wait_until_healthy(self, pod_count: int) -> None:
        def are_ready() -> bool:
            return [is_ready(pod) for pod in get("pods")["items"]] == [True] * pod_count

        wait_until(f"there are {pod_count} pods, all ready", are_ready)
        wait_until("`status` reports no problem", lambda: succeeds(*self.in_pod("status")))

    def assert_budget_protects(self, pod: str) -> None:
        eviction = self.lab.directory / "eviction.json"
        eviction.write_text(json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}))
        url = f"/api/v1/namespaces/flotilla/pods/{pod}/eviction?dryRun=All"
        done = attempt("kubectl", "create", "--raw", url, "--filename", eviction)
        assert "disruption budget" in done.stderr, f"{pod} could be evicted: {done.stdout}{done.stderr}"

    @contextlib.contextmanager
    def explaining_failures(self) -> Iterator[None]:
        try:
            yield
        except Exception:
            for command in [[*KUBECTL, "get", "pods,pvc", "--output=wide"], self.in_pod("status")]:
                done = attempt(*command)
                print(done.stdout, done.stderr, flush=True)
            raise

    @contextlib.contextmanager
    def under_load(self, hosts: list[str], etcd_host: str) -> Iterator[None]:
        self.load = Load(Client(self.binary, self.terminal.directory / "certs", hosts, etcd_host))
        try:
            self.load.wait_for_progress()
            yield
        finally:
            self.load.stop()
            for line in self.load.summary():
                self.report(line)
        self.load.check()

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        self.report(name)
        yield
        self.load.wait_for_progress()
        self.load.check()
        self.report(f"  no write is lost; longest pauses: {self.load.take_longest_pauses()}")
