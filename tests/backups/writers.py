"""The load of the drill: one writer for each kind of data, which records every state that it causes."""

import json
import random
import re
import threading
from base64 import b64decode
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from harness import Case
from toolchains import kubernetes_programs

State = dict[str, str]
# Changes the cluster and the state alike. It returns the commit timestamp, if it learns that.
Write = Callable[[Case, State, int], "int | None"]


@dataclass
class Step:
    """A write has led to `state`, at a timestamp from `earliest` to `latest`."""

    earliest: float
    latest: float
    state: State


class Writer:
    def __init__(self, case: Case, write: Write) -> None:
        self.case = case
        self.write = write
        self.steps = [Step(0, 0, {})]
        self.stopping = threading.Event()
        self.error: Exception | None = None
        threading.Thread(target=self.run, daemon=True).start()
        case.stack.callback(self.stopping.set)

    def run(self) -> None:
        try:
            while not self.stopping.wait(0.1):
                step = Step(timestamp(self.case), float("inf"), dict(self.steps[-1].state))
                self.steps.append(step)
                commit = self.write(self.case, step.state, len(self.steps))
                step.earliest = commit or step.earliest
                step.latest = commit or timestamp(self.case)
        except (AssertionError, OSError) as error:
            self.error = error

    def states(self, start: int, end: int) -> list[State]:
        """The states that the data can have had between these timestamps."""
        first = max(index for index, step in enumerate(self.steps) if step.latest <= start)
        assert first > 0, f"{self.write.__name__} has written nothing that the backup must have"
        return [step.state for step in self.steps[first:] if step.earliest <= end]


def timestamp(case: Case) -> int:
    return int(case.json("tso")["timestamp"])


def new_pairs(number: int) -> State:
    """Some keys that are written again and again, and one that is written once."""
    keys = [f"shop/{key:03}" for key in random.sample(range(1000), 50)]
    return dict.fromkeys([*keys, f"shop/once/{number}"], str(number))


def write_raw(case: Case, state: State, number: int) -> None:
    if number % 7 == 0:
        prefix = f"shop/{random.randrange(100):02}"
        for key in [key for key in state if key.startswith(prefix)]:
            del state[key]
        case.start("del-range", "--yes", "--prefix", prefix).ends()
    elif number % 5 == 0:
        key = random.choice(list(state))
        del state[key]
        case.start("del", key).ends()
    else:
        pairs = new_pairs(number)
        state.update(pairs)
        case.start("mput", *(word for pair in pairs.items() for word in pair)).ends()


def write_transactional(case: Case, state: State, number: int) -> int:
    pairs = new_pairs(number)
    state.update(pairs)
    deleted = random.choice(list(state))
    del state[deleted]
    puts = [f"put {key} {value}" for key, value in pairs.items()]
    transaction = case.start("txn", *puts, f"del {deleted}")
    transaction.ends()
    [commit] = re.findall(r"committed .*\((\d+)\)", transaction.stderr())
    return int(commit)


def etcdctl(case: Case, *args: str) -> Any:
    command = [str(kubernetes_programs() / "etcdctl"), "--write-out=json", "--command-timeout=1m", *args]
    return json.loads(case.spawn(command, {"ETCDCTL_DIAL_TIMEOUT": "1m"}).ends())


def write_etcd(case: Case, state: State, number: int) -> None:
    """Each write takes the next revision, which is its number. A put has that as its value."""
    if number % 5 == 0:
        key = random.choice(list(state))
        del state[key]
        answer = etcdctl(case, "del", key)
    else:
        key = f"/pods/{random.randrange(40)}"
        state[key] = str(number)
        answer = etcdctl(case, "put", key, str(number))
    assert answer["header"]["revision"] == number, answer


def read_etcd(case: Case) -> State:
    pairs = etcdctl(case, "get", "--prefix", "/").get("kvs", [])
    assert all(int(b64decode(pair["value"])) == pair["mod_revision"] for pair in pairs), pairs
    return {b64decode(pair["key"]).decode(): b64decode(pair["value"]).decode() for pair in pairs}


def read(case: Case, prefix: str, *options: str) -> State:
    return {pair["key"]: pair["value"] for pair in case.json("scan", "--prefix", prefix, *options)}
