"""The blocking client. It makes the calls that the core asks for."""

import contextlib
import queue
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Any, Self, Unpack

import grpc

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


def connect(endpoints: str | Sequence[str], tls: TLS | None = None, timeout: float = 10) -> Database:
    """Returns a client, which connects at its first call.

    `endpoints` are `host:port`, in a list or separated by commas. A call is repeated at the next endpoint after a
    failure, for `timeout` seconds.
    """
    return Database(Session(endpoints, timeout), tls)


class _Reads:
    """The reads of a database, each at a new snapshot, and those of a snapshot."""

    _db: Database
    _at = ""

    def get(self, key: Data) -> Row | None:
        return self._db._run(Reader(self._db._session, self._at).get(key))

    def get_many(self, keys: Iterable[Data]) -> list[Row]:
        """Returns the rows that exist at one snapshot, in the order of `keys`."""
        return self._db._run(Reader(self._db._session, self._at).get_many(keys))

    def scan(
        self, *, reverse: bool = False, limit: int | None = None, keys_only: bool = False, **keys: Unpack[Keys]
    ) -> Iterator[Row]:
        """Yields the rows with `prefix`, or from `start` up to but without `end`. All pages have one snapshot."""
        scan = Scan(Reader(self._db._session, self._at), KeyRange.of(keys), reverse, limit, keys_only)
        while not scan.is_done():
            yield from self._db._run(scan.page())


class Snapshot(_Reads):
    """The data at one moment. It holds nothing open."""

    def __init__(self, db: Database, at: str) -> None:
        self._db = db
        self._at = at

    @property
    def at(self) -> str:
        return self._at


class Database(_Reads):
    """A client of a cluster, which threads may share. `close` or the end of `with` closes its connections."""

    def __init__(self, session: Session, tls: TLS | None) -> None:
        self._db = self
        self._session = session
        credentials = _grpc.credentials(tls)
        self._stubs = {
            endpoint: Stub(
                grpc.secure_channel(endpoint, credentials, _grpc.OPTIONS)
                if credentials
                else grpc.insecure_channel(endpoint, _grpc.OPTIONS)
            )
            for endpoint in session.endpoints.addresses
        }

    def snapshot(self, at: str | None = None) -> Snapshot:
        """Returns the snapshot that `at` names, or the current one."""
        return Snapshot(self, at or self._run(self._session.now()))

    def put(self, key: Data, value: Data, *, if_version: int | ANY_VERSION = ANY_VERSION) -> Commit:
        """Raises `ConditionFailed` unless the key has `if_version`, or with 0 is absent."""
        return self.commit([Put(key, value)], version_condition(key, if_version))

    def delete(self, key: Data, *, if_version: int | ANY_VERSION = ANY_VERSION) -> Commit:
        return self.commit([Delete(key)], version_condition(key, if_version))

    def delete_range(self, **keys: Unpack[Keys]) -> Commit:
        """Deletes the keys with `prefix`, or those from `start` up to but without `end`."""
        return self.commit([DeleteRange(**keys)])

    def add(self, key: Data, amount: int) -> Commit:
        """Adds to a decimal integer, without conflicts. An absent key counts as 0."""
        return self.commit([Add(key, amount)])

    def commit(self, mutations: Iterable[Mutation], conditions: Conditions = NO_CONDITIONS) -> Commit:
        """Applies all mutations in order, if each key of `conditions` has its version, or with 0 is absent."""
        return self._run(self._session.write(mutations, conditions))

    def transact[Value](self, function: Callable[[Transaction], Value]) -> Outcome[Value]:
        """Runs `function` as a serializable transaction, and again after a conflict, until the timeout.

        The function must have no other effects. If it raises an error, nothing is written. The same holds if it returns
        while another thread reads in the transaction (`Refused`), or if it returns a generator (`TypeError`).
        """
        runs = Backoff(self._session.timeout)
        while True:
            transaction = Transaction(self)
            try:
                value = function(transaction)
                is_reading = transaction._is_reading()
            finally:
                transaction._end()
            if isinstance(value, Awaitable):
                raise TypeError("an async function needs flotilla.aio")
            if outcome := self._run(transaction._finish(value, is_reading, runs)):
                return outcome

    def watch(self, *, after: str | None = None, **keys: Unpack[Keys]) -> Watch:
        """Follows one `key`, a `prefix`, or the keys from `start` up to but without `end`.

        It yields the changes after the snapshot `after`, or else those from the beginning of the iteration.
        """
        return Watch(self, KeyRange.of(keys), after)

    def close(self) -> None:
        self._session.endpoints.closed = True
        for stub in self._stubs.values():
            stub.channel.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _run[Result](self, steps: Steps[Result]) -> Result:
        reply = None
        while True:
            try:
                step = steps.send(reply)
            except StopIteration as stop:
                result: Result = stop.value
                return result
            reply = None
            if not isinstance(step, Call):
                time.sleep(step)
                continue
            try:
                reply = self._stubs[step.endpoint].send(step)
            except grpc.RpcError as status:
                reply = _grpc.failure(step.endpoint, status)


class Transaction(Buffer):
    """Reads see one snapshot and the transaction's own writes. Those have no version yet, so reads return none."""

    def __init__(self, db: Database) -> None:
        super().__init__(db._session)
        self._db = db
        # The thread of each read that has not ended.
        self._reading_threads: list[int] = []

    def get(self, key: Data) -> bytes | None:
        with self._reading():
            return self._db._run(self._get(key))

    def get_many(self, keys: Iterable[Data]) -> list[tuple[bytes, bytes]]:
        """Returns the keys that exist, with their values, in the order of `keys`."""
        with self._reading():
            return self._db._run(self._get_many(keys))

    def scan(
        self, *, reverse: bool = False, limit: int | None = None, keys_only: bool = False, **keys: Unpack[Keys]
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields keys and values, without the writes made during the iteration. Only the part consumed can conflict."""
        with self._reading():
            scan = self._scan(KeyRange.of(keys), reverse, limit, keys_only)
            while not scan.is_done():
                yield from self._db._run(scan.page())

    @contextlib.contextmanager
    def _reading(self) -> Iterator[None]:
        thread = threading.get_ident()
        self._reading_threads.append(thread)
        try:
            yield
        finally:
            self._reading_threads.remove(thread)

    def _is_reading(self) -> bool:
        """Tells whether another thread is reading. The function's own thread has left its open scans on purpose."""
        return bool(set(self._reading_threads) - {threading.get_ident()})


class Watch:
    """Yields every commit once, whole and in order, and resumes by itself. An idle watch yields empty batches.

    Leaving the loop ends the stream, and another loop goes on after the last batch. Any thread may call `close`.
    """

    def __init__(self, db: Database, keys: KeyRange, after: str | None) -> None:
        self._db = db
        self._keys = keys
        self._after = after
        self._is_closed = False
        self._messages: queue.Queue[pb.WatchResponse | Failure] = queue.Queue()

    def __iter__(self) -> Iterator[Batch]:
        cursor = Cursor(self._db._session, self._keys, self._after)
        with contextlib.suppress(queue.ShutDown):
            while True:
                messages = self._messages = queue.Queue(1)
                if self._is_closed:
                    return
                endpoint = cursor.endpoint()
                stream = self._db._stubs[endpoint].watch(cursor.request)
                # A stream has no timeout for a single message, so a thread reads it into the queue.
                threading.Thread(target=_forward, args=(endpoint, stream, messages), daemon=True).start()
                try:
                    while not isinstance(message := messages.get(timeout=max(0, cursor.seconds())), Failure):
                        if batch := cursor.handle_message(message):
                            self._after = batch.at
                            yield batch
                except queue.Empty:
                    message = _grpc.silence(endpoint)
                finally:
                    messages.shutdown(immediate=True)
                    stream.cancel()
                time.sleep(cursor.handle_failure(message))

    def close(self) -> None:
        """Ends the iteration."""
        self._is_closed = True
        self._messages.shutdown(immediate=True)


def _forward(endpoint: str, stream: Any, messages: queue.Queue[pb.WatchResponse | Failure]) -> None:
    with contextlib.suppress(queue.ShutDown):
        try:
            for message in stream:
                messages.put(message)
            messages.put(_grpc.end_of_stream(endpoint))
        except grpc.RpcError as status:
            messages.put(_grpc.failure(endpoint, status))
