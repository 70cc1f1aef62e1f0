"""The suite's driver for the blocking client, and with `--aio` for the one for asyncio. ../README.md has the protocol.

One text serves both: `settled` awaits a result only if it can be awaited.
"""

import asyncio
import inspect
import json
import os
import sys
import threading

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


async def rows_in(scan):
    if IS_AIO:
        async for row in scan:
            yield row
    else:
        for row in scan:
            yield row


async def wait_for(event):
    await settled(asyncio.to_thread(event.wait) if IS_AIO else event.wait())


def completed(coroutine):
    """Runs a coroutine that uses the blocking client, and therefore awaits nothing."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("the blocking client has suspended a coroutine")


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


class Background:
    """A loop over a scan, in a task or a thread. It waits at its first row until `finish`."""

    def __init__(self):
        self.has_row = threading.Event()
        self.may_go_on = threading.Event()
        self.worker = None
        self.has_failed = False

    async def loop(self, tx, step):
        try:
            async for key, _ in rows_in(tx.scan(**options(step))):
                self.has_row.set()
                await wait_for(self.may_go_on)
                await settled(tx.get(key))
        except ValueError:
            self.has_failed = True

    async def start(self, tx, step):
        if IS_AIO:
            self.worker = asyncio.create_task(self.loop(tx, step))
        else:
            self.worker = threading.Thread(target=completed, args=[self.loop(tx, step)])
            self.worker.start()
        await wait_for(self.has_row)

    async def finish(self):
        """Returns the fields for the answer."""
        if not self.worker:
            return {}
        self.may_go_on.set()
        await (self.worker if IS_AIO else asyncio.to_thread(self.worker.join))
        return {"late_read_failed": self.has_failed}


async def run_step(tx, step, is_first_run, background):
    match step["op"]:
        case "first":
            async for row in rows_in(tx.scan(**options(step))):
                return shown(row)
        case "background":
            await background.start(tx, step)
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


async def transact(db, steps, background):
    runs = 0

    async def function(tx):
        nonlocal runs
        runs += 1
        return [await run_step(tx, step, runs == 1, background) for step in steps]

    outcome = await settled(db.transact(function if IS_AIO else lambda tx: completed(function(tx))))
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


async def handle(db, watchers, background, request):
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
            return await transact(db, request["steps"], background)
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
        background = Background()
        try:
            reply = await handle(db, watchers, background, json.loads(line))
        except Own:
            reply = {"error": "Own"}
        except flotilla.Error as error:
            key = getattr(error, "key", None)
            reply = {"error": type(error).__name__, "key": key and key.hex(), "message": str(error)}
        except (TypeError, ValueError) as error:
            reply = {"error": "Refused", "key": None, "message": str(error)}
        answer(reply | await background.finish())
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
