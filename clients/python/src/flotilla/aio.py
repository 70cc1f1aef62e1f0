"""The client for asyncio. It has the methods of the blocking one, which describes them.

    async with flotilla.aio.connect(["a:2379", "b:2379"]) as db:
        await db.put("greeting", "hello")

The errors, rows and mutations are those of `flotilla`. A commit whose task is cancelled may still take effect.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import Any, Self, Unpack

import grpc
import grpc.aio

from . import _grpc
from ._core.attempts import Backoff, Call, Failure, Steps
from ._core.cursor import Cursor
from ._core.keys import Data, KeyRange, Keys
from ._core.mutations import (
    ANY_VERSION,
    NO_CONDITIONS,
    Add,
    Conditions,
    Delete,
    DeleteRange,
    Mutation,
    Put,
    version_condition,
)
from ._core.reader import Reader, Scan
from ._core.results import Batch, Commit, Outcome, Row
from ._core.session import Session
from ._core.transaction import Buffer
from ._grpc import TLS, Stub
from ._proto import keys_pb2 as pb

__all__ = ["Database", "Snapshot", "Transaction", "connect"]

# A task that `gather` wraps begins, or passes on its result, within this many iterations of the event loop.
SETTLING_ITERATIONS = 3


def connect(endpoints: str | Sequence[str], tls: TLS | None = None, timeout: float = 10) -> Database:
    """Returns a client, which connects at its first call, and then belongs to that call's event loop."""
    return Database(Session(endpoints, timeout), tls)


class _Reads:
    _db: Database
    _at = ""

    async def get(self, key: Data) -> Row | None:
        return await self._db._run(Reader(self._db._session, self._at).get(key))

    async def get_many(self, keys: Iterable[Data]) -> list[Row]:
        return await self._db._run(Reader(self._db._session, self._at).get_many(keys))

    async def scan(
        self, *, reverse: bool = False, limit: int | None = None, keys_only: bool = False, **keys: Unpack[Keys]
    ) -> AsyncIterator[Row]:
        scan = Scan(Reader(self._db._session, self._at), KeyRange.of(keys), reverse, limit, keys_only)
        while not scan.is_done():
            for row in await self._db._run(scan.page()):
                yield row


class Snapshot(_Reads):
    def __init__(self, db: Database, at: str) -> None:
        self._db = db
        self._at = at

    @property
    def at(self) -> str:
        return self._at


class Database(_Reads):
    def __init__(self, session: Session, tls: TLS | None) -> None:
        self._db = self
        self._session = session
        self._credentials = _grpc.credentials(tls)
        self._stubs: dict[str, Stub] = {}

    async def snapshot(self, at: str | None = None) -> Snapshot:
        return Snapshot(self, at or await self._run(self._session.now()))

    async def put(self, key: Data, value: Data, *, if_version: int | ANY_VERSION = ANY_VERSION) -> Commit:
        return await self.commit([Put(key, value)], version_condition(key, if_version))

    async def delete(self, key: Data, *, if_version: int | ANY_VERSION = ANY_VERSION) -> Commit:
        return await self.commit([Delete(key)], version_condition(key, if_version))

    async def delete_range(self, **keys: Unpack[Keys]) -> Commit:
        return await self.commit([DeleteRange(**keys)])

    async def add(self, key: Data, amount: int) -> Commit:
        return await self.commit([Add(key, amount)])

    async def commit(self, mutations: Iterable[Mutation], conditions: Conditions = NO_CONDITIONS) -> Commit:
        return await self._run(self._session.write(mutations, conditions))

    async def transact[Value](self, function: Callable[[Transaction], Awaitable[Value]]) -> Outcome[Value]:
        """Raises `Refused`, and writes nothing, if `function` returns before a task that reads in the transaction."""
        runs = Backoff(self._session.timeout)
        while True:
            transaction = Transaction(self)
            try:
                value = await function(transaction)
                is_reading = await transaction._is_reading()
            finally:
                transaction._end()
            if outcome := await self._run(transaction._finish(value, is_reading, runs)):
                return outcome

    async def watch(self, *, after: str | None = None, **keys: Unpack[Keys]) -> AsyncGenerator[Batch]:
        """Cancel the task or close the generator to end the watch."""
        cursor = Cursor(self._session, KeyRange.of(keys), after)
        while True:
            endpoint = cursor.endpoint()
            stream = self._stub(endpoint).watch(cursor.request)
            try:
                while not isinstance(message := await _receive(endpoint, stream, cursor.seconds()), Failure):
                    if batch := cursor.handle_message(message):
                        yield batch
            finally:
                stream.cancel()
            await asyncio.sleep(cursor.handle_failure(message))

    async def close(self) -> None:
        self._session.endpoints.closed = True
        for stub in self._stubs.values():
            await stub.channel.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _stub(self, endpoint: str) -> Stub:
        # A channel needs the running event loop, which `connect` may not have.
        if endpoint not in self._stubs:
            self._stubs[endpoint] = Stub(
                grpc.aio.secure_channel(endpoint, self._credentials, _grpc.OPTIONS)
                if self._credentials
                else grpc.aio.insecure_channel(endpoint, _grpc.OPTIONS)
            )
        return self._stubs[endpoint]

    async def _run[Result](self, steps: Steps[Result]) -> Result:
        reply = None
        while True:
            try:
                step = steps.send(reply)
            except StopIteration as stop:
                result: Result = stop.value
                return result
            reply = None
            if not isinstance(step, Call):
                await asyncio.sleep(step)
                continue
            try:
                reply = await self._stub(step.endpoint).send(step)
            except grpc.RpcError as status:
                reply = _grpc.failure(step.endpoint, status)


class Transaction(Buffer):
    """Reads may be concurrent. Writes are buffered, so they need no `await`."""

    def __init__(self, db: Database) -> None:
        super().__init__(db._session)
        self._db = db
        self._reading_tasks: set[asyncio.Task[Any]] = set()

    async def get(self, key: Data) -> bytes | None:
        return await self._read(self._get(key))

    async def get_many(self, keys: Iterable[Data]) -> list[tuple[bytes, bytes]]:
        return await self._read(self._get_many(keys))

    async def scan(
        self, *, reverse: bool = False, limit: int | None = None, keys_only: bool = False, **keys: Unpack[Keys]
    ) -> AsyncIterator[tuple[bytes, bytes]]:
        scan = self._scan(KeyRange.of(keys), reverse, limit, keys_only)
        while not scan.is_done():
            for pair in await self._read(scan.page()):
                yield pair

    async def _read[Result](self, steps: Steps[Result]) -> Result:
        if task := asyncio.current_task():
            self._reading_tasks.add(task)
        return await self._db._run(steps)

    async def _is_reading(self) -> bool:
        """Tells whether another task has read, and is still running. Tasks that are ready to run get their turn first.

        It asks the tasks and not the scans, because `break` does not end an asynchronous generator.
        """
        own = asyncio.current_task()
        for iteration in range(SETTLING_ITERATIONS + 1):
            if iteration > 0:
                await asyncio.sleep(0)
            if any(task is not own and not task.done() and not task.cancelling() for task in self._reading_tasks):
                return True
        return False


async def _receive(endpoint: str, stream: Any, seconds: float) -> pb.WatchResponse | Failure:
    try:
        async with asyncio.timeout(seconds):
            message = await stream.read()
    except TimeoutError:
        return _grpc.silence(endpoint)
    except grpc.RpcError as status:
        return _grpc.failure(endpoint, status)
    return message if isinstance(message, pb.WatchResponse) else _grpc.end_of_stream(endpoint)
