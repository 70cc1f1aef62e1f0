"""Calls etcd's API in JSON, which needs no client library."""

import json
from base64 import b64decode, b64encode
from typing import Any

from commands import STEP_SECONDS_MAX
from harness import request

# A gateway stores a value of 2 KiB or more apart from its key.
LARGE_VALUE_BYTES = 3000


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def decode(text: str) -> str:
    return b64decode(text).decode()


ALL_KEYS = {"key": encode("\0"), "range_end": encode("\0")}


def call(gateway: str, method: str, seconds: float = STEP_SECONDS_MAX, **fields: object) -> Any:
    with request(gateway, f"/v3/{method}", fields, seconds) as response:
        answer = json.load(response)
    if "error" in answer:
        raise OSError(f"{method} at {gateway}: {answer}")
    return answer


def put(gateway: str, key: str, value: str, lease: int = 0) -> int:
    """Returns the revision of the write."""
    return int(call(gateway, "kv/put", key=encode(key), value=encode(value), lease=lease)["header"]["revision"])


def read_all(gateway: str, revision: int = 0) -> list[dict[str, str]]:
    """Returns all keys in etcd's encoding, with their values, revisions and leases."""
    return list(call(gateway, "kv/range", STEP_SECONDS_MAX, revision=revision, **ALL_KEYS).get("kvs", []))
