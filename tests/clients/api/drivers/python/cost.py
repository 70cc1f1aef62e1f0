"""Prints, as JSON, how many times longer a page and a commit of 1,000 keys take than their bare gRPC calls.

The bare call has a finished request, and does not look at the rows. Each figure is the median ratio of pairs of calls,
which run in turn so that a busy machine slows both.
"""

import asyncio
import inspect
import json
import secrets
import statistics
import sys
import time

import flotilla.aio
import grpc
from flotilla._grpc import Stub
from flotilla._proto import keys_pb2 as pb

import flotilla

ENDPOINT = sys.argv[1]
PAIRS = 21


def rows(prefix):
    return [(prefix + b"%04d" % number, b"v" * 100) for number in range(1000)]


async def seconds(function):
    began = time.perf_counter()
    if inspect.isawaitable(result := function()):
        await result
    elif inspect.isasyncgen(result):
        [row async for row in result]
    elif inspect.isgenerator(result):
        list(result)
    return time.perf_counter() - began


async def compare(bare, ours):
    pairs = [(await seconds(bare), await seconds(ours)) for _ in range(PAIRS)]
    ratio = statistics.median(second / first for first, second in pairs)
    return {"ratio": round(ratio, 2), "bare_ms": round(1000 * statistics.median(first for first, _ in pairs), 2)}


async def measure(db, stub, prefix):
    """The page is read first, while its keys have one version each."""
    pairs = rows(prefix)
    with flotilla.connect(ENDPOINT) as writer:
        at = writer.commit([flotilla.Put(*pair) for pair in pairs]).at
    read = pb.ReadRequest(ranges=[pb.Range(prefix=prefix)], limit=1000)
    commit = pb.CommitRequest(at=at, mutations=[pb.Mutation(put=pb.Put(key=key, value=value)) for key, value in pairs])

    def bare_commit():
        commit.id = secrets.token_hex(16)
        return stub.commit(commit)

    return {
        "page": await compare(lambda: stub.read(read), lambda: db.scan(prefix=prefix, limit=1000)),
        "commit": await compare(bare_commit, lambda: db.commit([flotilla.Put(*pair) for pair in pairs])),
    }


async def main():
    with flotilla.connect(ENDPOINT) as db, grpc.insecure_channel(ENDPOINT) as channel:
        figures = {"blocking": await measure(db, Stub(channel), b"cost/blocking/")}
    async with flotilla.aio.connect(ENDPOINT) as db, grpc.aio.insecure_channel(ENDPOINT) as channel:
        figures["asyncio"] = await measure(db, Stub(channel), b"cost/asyncio/")
    print(json.dumps(figures))


asyncio.run(main())
