"""The suite's driver for the blocking client, and with `--aio` for the one for asyncio. ../README.md has the protocol.

One text serves both: `settled` awaits a result only if it can be awaited.
"""

import asyncio
import inspect
import json
import os
import sys

import flotilla.aio
import flotilla.testing

import flotilla

IS_AIO = "--aio" in sys.argv
connect = flotilla.aio.connect if IS_AIO else flotilla.connect


class Own(Exception):
    """The program's own error."""


async def settled(result):
    return await result if inspect.isawaitable(result) else result


async def listed(rows):
    return [row async for row in rows] if IS_AIO else list(rows)


def answer(message):
    print(json.dumps(message), flush=True)


async def next_line():
    return await asyncio.to_thread(sys.stdin.readline)


def arguments(request):
    """Returns the key, value and amount of a request, as far as it has them."""
    data = [bytes.fromhex(request[name]) for name in ("key", "value") if name in request]
    return [*data, request["amount"]] if "amount" in request else data


def options(request):
    found = {name: bound and bytes.fromhex(bound) for name, bound in request.get("range", {}).items()}
    found |= {name: request[name] for name in ("reverse", "limit", "keys_only", "after") if name in request}
    if "if_version" in request:
        found["if_version"] = request["if_version"] and int(request["if_version"])
    return found


def shown(row, keys_only=False):
    key, value, *version = row if isinstance(row, tuple) else (row.key, row.value, str(row.version))
    return [key.hex(), None if value is None or (keys_only and not value) else value.hex(), *version]


async def rows_of(source, request):
    if request["op"] == "get_many":
        return [shown(row) for row in await settled(source.get_many(map(bytes.fromhex, request["keys"])))]
    return [shown(row, request.get("keys_only")) for row in await listed(source.scan(**options(request)))]


async def run_step(tx, step, is_first_run):
    match step["op"]:
        case "get":
            value = await settled(tx.get(*arguments(step)))
            return None if value is None else [step["key"], value.hex()]
        case "get_many" | "scan":
            return await rows_of(tx, step)
        case "transfer":
            keys = [bytes.fromhex(step[name]) for name in ("from", "to")]
            gets = [tx.get(key) for key in keys]
            balances = await asyncio.gather(*gets) if IS_AIO else gets
            for key, balance, sign in zip(keys, balances, (-1, 1), strict=True):
                tx.put(key, str(int(balance or 0) + sign * step["amount"]))
        case "pause":
            if is_first_run:
                answer({"paused": True})
                sys.stdin.readline()
        case "fail":
            raise Own
        case write:
            getattr(tx, write)(*arguments(step), **options(step))
    return None


async def transact(db, steps):
    runs = 0

    async def function(tx):
        nonlocal runs
        runs += 1
        return [await run_step(tx, step, runs == 1) for step in steps]

    def blocking_function(tx):
        try:
            function(tx).send(None)
        except StopIteration as stop:
            return stop.value
        raise AssertionError("the blocking client has suspended a coroutine")

    outcome = await settled(db.transact(function if IS_AIO else blocking_function))
    return {"results": outcome.value, "runs": runs, "at": outcome.at}


class Watcher:
    """A watch in the background. Its queue gets the batches, and last the error."""

    def __init__(self, watch):
        self.watch = watch
        self.queue = asyncio.Queue()
        self.batches = []
        self.timestamp = -1
        self.task = asyncio.create_task(self.follow())

    async def follow(self):
        loop = asyncio.get_running_loop()
        try:
            if IS_AIO:
                async for batch in self.watch:
                    self.queue.put_nowait(batch)
            else:
                await asyncio.to_thread(self.follow_blocking, loop)
        except (flotilla.Error, TypeError, ValueError) as error:
            self.queue.put_nowait(error)

    def follow_blocking(self, loop):
        for batch in self.watch:
            loop.call_soon_threadsafe(self.queue.put_nowait, batch)

    async def wait(self, until):
        while self.timestamp < until:
            if isinstance(batch := await self.queue.get(), Exception):
                raise batch
            self.batches.append({"changes": [shown(change) for change in batch.changes], "at": batch.at})
            self.timestamp = int(batch.at.partition("@")[0])

    async def stop(self):
        if IS_AIO:
            self.task.cancel()
        else:
            self.watch.close()
        await asyncio.wait([self.task])


async def handle(db, watchers, request):
    match request["op"]:
        case "get":
            row = await settled(db.get(*arguments(request)))
            return {"row": row and shown(row)}
        case "get_many":
            return {"rows": await rows_of(db, request)}
        case "scan":
            snapshot = await settled(db.snapshot(request.get("at")))
            return {"rows": await rows_of(snapshot, request), "at": snapshot.at}
        case "transact":
            return await transact(db, request["steps"])
        case "watch":
            watchers.append(Watcher(db.watch(**options(request))))
            await watchers[-1].wait(0)
            return {}
        case "changes":
            await watchers[-1].wait(int(request["until"]))
            batches, watchers[-1].batches = watchers[-1].batches, []
            return {"batches": batches}
        case "unwatch":
            await watchers.pop().stop()
            return {}
        case write:
            commit = await settled(getattr(db, write)(*arguments(request), **options(request)))
            return {"version": str(commit.version), "at": commit.at}


async def serve():
    tls = None
    if "TLS_CA" in os.environ:
        tls = flotilla.TLS(*(os.environ[name] for name in ("TLS_CA", "TLS_CERT", "TLS_KEY")))
    db = connect(os.environ["ENDPOINTS"], tls, float(os.environ["TIMEOUT_SECONDS"]))
    watchers = []
    while line := await next_line():
        try:
            answer(await handle(db, watchers, json.loads(line)))
        except Own:
            answer({"error": "Own"})
        except flotilla.Error as error:
            key = getattr(error, "key", None)
            answer({"error": type(error).__name__, "key": key and key.hex(), "message": str(error)})
        except (TypeError, ValueError) as error:
            answer({"error": "Refused", "key": None, "message": str(error)})
    for watcher in watchers:
        await watcher.stop()
    await settled(db.close())


async def use_fixture():
    with flotilla.testing.cluster() as endpoints:
        db = connect(endpoints)
        await settled(db.put("answer", "ok"))
        print((await settled(db.get("answer"))).value.decode())
        await settled(db.close())


asyncio.run(use_fixture() if "fixture" in sys.argv else serve())
