# pip install -r requirements.txt
# flotilla playground --ephemeral --exec 'python3 example.py'

import asyncio
import os

from tikv_client import RawClient, TransactionClient

asyncio.set_event_loop(asyncio.new_event_loop())  # Each thread that calls the client needs one.
endpoints = os.environ["FLOTILLA_ENDPOINTS"].split(",")

raw = RawClient.connect(endpoints)
raw.put(b"greeting", b"hello")
print(raw.get(b"greeting").decode(), flush=True)

transaction = TransactionClient.connect(endpoints).begin()
transaction.put(b"order/17", b"apples")
transaction.put(b"stock/apples", b"3")
transaction.commit()
os._exit(0)  # The client's threads can crash a normal exit.
