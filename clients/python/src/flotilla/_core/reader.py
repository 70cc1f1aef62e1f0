"""Gets and scans at one snapshot."""

import threading
from collections.abc import Iterable

from .._proto import keys_pb2 as pb
from .attempts import Steps
from .keys import Data, KeyRange, encode
from .results import Row
from .session import Session

PAGE_ROWS = 1_000
# The node's limit for the ranges of a request, and for the rows of a page.
RANGES_MAX = 10_000


class Reader:
    """Without an `at`, the first response chooses the snapshot."""

    def __init__(self, session: Session, at: str = "") -> None:
        self.session = session
        self.at = at
        self._lock = threading.Lock()

    def page(self, request: pb.ReadRequest) -> Steps[list[Row]]:
        """Reads a page, and leaves the rest in the ranges of `request`."""
        while True:
            request.at = self.at
            response = yield from self.session.read(request)
            with self._lock:
                self.at = self.at or response.at
            # Of concurrent first reads, all but one are repeated.
            if request.at or response.at == self.at:
                del request.ranges[:]
                request.ranges.extend(response.rest)
                return [Row(row.key, row.value, row.version) for row in response.rows]

    def get_many(self, keys: Iterable[Data]) -> Steps[list[Row]]:
        ranges = [pb.Range(key=key) for key in encode_all(keys)]
        rows: list[Row] = []
        for first in range(0, len(ranges), RANGES_MAX):
            request = pb.ReadRequest(ranges=ranges[first : first + RANGES_MAX], limit=RANGES_MAX)
            while request.ranges:
                rows += yield from self.page(request)
        return rows

    def get(self, key: Data) -> Steps[Row | None]:
        rows = yield from self.get_many([key])
        return rows[0] if rows else None


def encode_all(keys: Iterable[Data]) -> list[bytes]:
    if isinstance(keys, str | bytes):
        raise TypeError("expected several keys, not one")
    return [encode(key) for key in keys]


class Scan:
    """The caller takes pages until `is_done`."""

    def __init__(self, reader: Reader, keys: KeyRange, reverse: bool, limit: int | None, keys_only: bool) -> None:
        if limit is not None and limit < 0:
            raise ValueError(f"the limit must not be negative: {limit}")
        self._reader = reader
        self.request = pb.ReadRequest(ranges=[keys.message()], reverse=reverse, keys_only=keys_only)
        self.remaining = limit

    def is_done(self) -> bool:
        return self.remaining == 0 or not self.request.ranges

    def fetch(self, extra_rows: int = 0) -> Steps[list[Row]]:
        self.request.limit = PAGE_ROWS if self.remaining is None else min(PAGE_ROWS, self.remaining + extra_rows)
        return (yield from self._reader.page(self.request))

    def page(self) -> Steps[list[Row]]:
        rows = yield from self.fetch()
        if self.remaining is not None:
            self.remaining -= len(rows)
        return rows
