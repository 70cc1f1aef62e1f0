"""Writes through TiKV's Python client, as tests/bench/zones_clients.py describes."""

import asyncio
import itertools
import os
import sys
import time
from collections.abc import Callable

from tikv_client import RawClient, TransactionClient


def connect(kind: str, endpoints: list[str]) -> Callable[[bytes, bytes], None]:
    if kind == "raw":
        return RawClient.connect(endpoints).put
    client = TransactionClient.connect(endpoints)

    def commit(key: bytes, value: bytes) -> None:
        transaction = client.begin()
        transaction.put(key, value)
        transaction.commit()

    return commit


asyncio.set_event_loop(asyncio.new_event_loop())
write = connect(sys.argv[1], os.environ["FLOTILLA_ENDPOINTS"].split(","))
for number in itertools.count():
    try:
        write(f"{os.environ['KEY_PREFIX']}{number}".encode(), b"value")
        print("written", flush=True)
    except Exception as error:  # noqa: BLE001 (The client raises no narrower type.)
        print(error, file=sys.stderr)
    time.sleep(0.1)
