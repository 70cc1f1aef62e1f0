"""A transaction: it buffers mutations, lays them over what it reads, and notes the reads for the node to validate."""

import re
from collections.abc import AsyncGenerator, Awaitable, Generator, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Unpack

from .._proto import keys_pb2 as pb
from .attempts import Backoff, Steps
from .errors import Conflict, Refused
from .keys import Data, KeyRange, Keys, encode
from .mutations import Add, Delete, DeleteRange, Mutation, Put, commit_request
from .reader import Reader, Scan, encode_all
from .results import Outcome
from .session import Session

INTEGER = re.compile(rb"[+-]?[0-9]+")
# These run the program's code only when they are iterated or awaited.
LAZY_TYPES = (Generator, AsyncGenerator, Awaitable, map, filter)


@dataclass
class Overlay:
    """The effect of the mutations so far. `amounts` apply after `values`, and those after `deleted`."""

    deleted: list[KeyRange] = field(default_factory=list)
    values: dict[bytes, bytes | None] = field(default_factory=dict)
    amounts: dict[bytes, int] = field(default_factory=dict)

    def set(self, key: bytes, value: bytes | None) -> None:
        self.values[key] = value
        self.amounts.pop(key, None)

    def delete_range(self, keys: KeyRange) -> None:
        self.deleted.append(keys)
        self.values = {key: value for key, value in self.values.items() if not keys.has(key)}
        self.amounts = {key: amount for key, amount in self.amounts.items() if not keys.has(key)}

    def within(self, keys: KeyRange) -> Overlay:
        values = {key: value for key, value in self.values.items() if keys.has(key)}
        amounts = {key: amount for key, amount in self.amounts.items() if keys.has(key)}
        return Overlay(self.deleted.copy(), values, amounts)

    def hides(self, key: bytes) -> bool:
        """Tells whether the stored value is irrelevant."""
        return key in self.values or (bool(self.deleted) and any(keys.has(key) for keys in self.deleted))

    def value(self, key: bytes, stored: bytes | None) -> bytes | None:
        value = self.values.get(key) if self.hides(key) else stored
        if key not in self.amounts:
            return value
        if value is not None and not INTEGER.fullmatch(value):
            raise Refused(f"cannot add to {key!r}: its value is not a decimal integer")
        total = int(value or 0) + self.amounts[key]
        if not -(2**63) <= total < 2**63:
            raise Refused(f"cannot add to {key!r}: the sum exceeds 64 bits")
        return b"%d" % total


class OverlaidScan:
    """A scan with the mutations that were made before it began. It notes how far the caller has consumed it."""

    def __init__(
        self, reader: Reader, overlay: Overlay, keys: KeyRange, reverse: bool, limit: int | None, keys_only: bool
    ) -> None:
        self._overlay = overlay.within(keys)
        # An add needs the stored value.
        self._stored = Scan(reader, keys, reverse, limit, keys_only and not self._overlay.amounts)
        self._keys = keys
        self._reverse = reverse
        self._keys_only = keys_only
        # The written keys that no page has covered yet. The next one is at the end.
        self._written = sorted(self._overlay.values.keys() | self._overlay.amounts.keys(), reverse=not reverse)
        self._hidden_rows = 0
        self._last_key: bytes | None = None
        self._is_exhausted = False

    def is_done(self) -> bool:
        return self._stored.is_done()

    def page(self) -> Steps[Iterator[tuple[bytes, bytes]]]:
        # The pages grow while rows are hidden, so that a small limit does not cross a deleted range row by row.
        rows = yield from self._stored.fetch(self._hidden_rows)
        stored: dict[bytes, bytes | None] = {row.key: row.value for row in rows}
        is_last = not self._stored.request.ranges
        while self._written and (is_last or (rows and self._precedes(self._written[-1], rows[-1].key))):
            stored.setdefault(self._written.pop(), None)
        return self._consume(stored, is_last)

    def _precedes(self, key: bytes, last: bytes) -> bool:
        return key >= last if self._reverse else key <= last

    def _consume(self, stored: dict[bytes, bytes | None], is_last: bool) -> Iterator[tuple[bytes, bytes]]:
        for key in sorted(stored, reverse=self._reverse):
            if (value := self._overlay.value(key, stored[key])) is None:
                self._hidden_rows += 1
                continue
            self._last_key = key
            yield key, b"" if self._keys_only else value
            if self._stored.remaining is not None:
                self._stored.remaining -= 1
                if self._stored.remaining == 0:
                    return
        self._is_exhausted = is_last

    def consumed(self) -> KeyRange | None:
        if self._is_exhausted:
            return self._keys
        if self._last_key is None:
            return None
        if self._reverse:
            return KeyRange(self._last_key, self._keys.end)
        return KeyRange(self._keys.start, self._last_key + b"\0")


class Buffer:
    """One run of a transaction's function. The public methods need no IO, so both clients inherit them."""

    def __init__(self, session: Session) -> None:
        self._reader = Reader(session)
        self._overlay = Overlay()
        self._mutations: list[Mutation] = []
        self._read_keys: set[bytes] = set()
        self._scans: list[OverlaidScan] = []
        self._is_open = True

    def put(self, key: Data, value: Data) -> None:
        self._append(Put(key, value))
        self._overlay.set(encode(key), encode(value))

    def delete(self, key: Data) -> None:
        self._append(Delete(key))
        self._overlay.set(encode(key), None)

    def delete_range(self, **keys: Unpack[Keys]) -> None:
        deletion = DeleteRange(**keys)
        self._append(deletion)
        self._overlay.delete_range(deletion.keys)

    def add(self, key: Data, amount: int) -> None:
        """Adds to a decimal integer. That causes no conflict, unless the transaction also reads the key."""
        self._append(Add(key, amount))
        amounts = self._overlay.amounts
        amounts[encode(key)] = amounts.get(encode(key), 0) + amount

    def _append(self, mutation: Mutation) -> None:
        self._require_open()
        self._mutations.append(mutation)

    def _end(self) -> None:
        self._is_open = False

    def _require_open(self) -> None:
        if not self._is_open:
            raise ValueError("the transaction has ended")

    def _get_many(self, keys: Iterable[Data]) -> Steps[list[tuple[bytes, bytes]]]:
        self._require_open()
        wanted = encode_all(keys)
        needed = [key for key in wanted if not self._overlay.hides(key)]
        stored = {row.key: row.value for row in (yield from self._reader.get_many(needed))}
        self._read_keys.update(needed)
        return [(key, value) for key in wanted if (value := self._overlay.value(key, stored.get(key))) is not None]

    def _get(self, key: Data) -> Steps[bytes | None]:
        pairs = yield from self._get_many([key])
        return pairs[0][1] if pairs else None

    def _scan(self, keys: KeyRange, reverse: bool, limit: int | None, keys_only: bool) -> OverlaidScan:
        self._require_open()
        scan = OverlaidScan(self._reader, self._overlay, keys, reverse, limit, keys_only)
        self._scans.append(scan)
        return scan

    def _finish[Value](self, value: Value, is_reading: bool, runs: Backoff) -> Steps[Outcome[Value] | None]:
        """Commits, unless the function has left work undone. Returns None, after a pause, if it must run again."""
        if isinstance(value, LAZY_TYPES):
            name = type(value).__name__
            raise TypeError(f"the function of a transaction has returned a {name}, which would run after the commit")
        if is_reading:
            raise Refused("the function of a transaction has returned during one of its reads: wait for all of them")
        session = self._reader.session
        if not self._mutations:
            return Outcome(value, None, self._reader.at or (yield from session.now()))
        reads = [pb.Range(key=key) for key in self._read_keys]
        reads += [keys.message() for keys in {scan.consumed() for scan in self._scans} if keys]
        if not reads:
            commit = yield from session.write(self._mutations)
            return Outcome(value, commit.version, commit.at)
        request = commit_request(self._mutations)
        request.at = self._reader.at
        request.reads.extend(reads)
        try:
            commit = yield from session.commit(request)
        except Conflict:
            if (pause := runs.next_pause()) is None:
                raise
            yield pause
            return None
        return Outcome(value, commit.version, commit.at)
