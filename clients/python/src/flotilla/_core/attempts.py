"""The attempts of one call: their endpoints, timeouts and pauses, and the failures that end them."""

import random
import time
from collections.abc import Generator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from .._proto import keys_pb2 as pb
from .errors import Error

# An attempt that takes longer is repeated at the next endpoint, with twice the time.
FIRST_ATTEMPT_SECONDS = 2.0
FIRST_BACKOFF_SECONDS = 0.005
BACKOFF_SECONDS_MAX = 0.5


class Call(NamedTuple):
    endpoint: str
    request: pb.ReadRequest | pb.CommitRequest
    seconds: float


@dataclass
class Failure:
    """An attempt without a response. It has an `error` if another attempt would fail in the same way."""

    message: str
    error: Error | None = None
    timed_out: bool = False
    may_write: bool = True


# An operation yields a call, and gets its response or `Failure`; or it yields the seconds to sleep.
type Steps[Result] = Generator[Call | float, Any, Result]


class Endpoints:
    """All calls go to the current endpoint until one of them fails there."""

    def __init__(self, addresses: str | Sequence[str]) -> None:
        self.addresses = [one.strip() for one in (addresses.split(",") if isinstance(addresses, str) else addresses)]
        if not self.addresses:
            raise ValueError("name at least one endpoint")
        for address in self.addresses:
            host, _, port = address.rpartition(":")
            if not host or "/" in host or not port.isdecimal():
                raise ValueError(f"an endpoint has the form host:port, not {address!r}")
        self.index = random.randrange(len(self.addresses))
        self.closed = False


class Backoff:
    """Random pauses whose limit doubles, until a deadline."""

    def __init__(self, timeout: float) -> None:
        self._deadline = time.monotonic() + timeout
        self._limit = FIRST_BACKOFF_SECONDS

    def remaining(self) -> float:
        return self._deadline - time.monotonic()

    def next_pause(self) -> float | None:
        """Returns None if no time would be left after the pause."""
        pause = random.uniform(0, self._limit)
        self._limit = min(2 * self._limit, BACKOFF_SECONDS_MAX)
        return pause if pause + FIRST_BACKOFF_SECONDS < self.remaining() else None


class Attempts:
    def __init__(self, endpoints: Endpoints, backoff: Backoff) -> None:
        self._endpoints = endpoints
        self._index = endpoints.index
        self.restart(backoff)

    def restart(self, backoff: Backoff) -> None:
        self._backoff = backoff
        self._seconds = FIRST_ATTEMPT_SECONDS

    def endpoint(self) -> str:
        if self._endpoints.closed:
            raise ValueError("the database is closed")
        return self._endpoints.addresses[self._index]

    def seconds(self) -> float:
        return min(self._seconds, self._backoff.remaining())

    def handle_failure(self, failure: Failure) -> float | None:
        """Moves to the next endpoint. Returns the pause before the next attempt, or None at the deadline."""
        following = (self._index + 1) % len(self._endpoints.addresses)
        # Calls that fail together move the client only once.
        if self._endpoints.index == self._index:
            self._endpoints.index = following
        self._index = following
        if failure.timed_out:
            self._seconds *= 2
        return self._backoff.next_pause()
