"""Reads and commits, with their repetition. A commit is sent again unchanged, so that it takes effect once."""

import secrets
import time
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from .._proto import keys_pb2 as pb
from .attempts import Attempts, Backoff, Call, Endpoints, Failure, Steps
from .errors import ConditionFailed, Conflict, TooOld, Unavailable, UnknownOutcome
from .mutations import NO_CONDITIONS, Conditions, Mutation, commit_request
from .results import Commit

# A node looks for an earlier copy of a commit in all versions since its `at`, so that must be recent.
AT_AGE_SECONDS_MAX = 10


class _Received(NamedTuple):
    timestamp: int
    # The monotonic time at which the snapshot was the current one, or an earlier time.
    current: float
    at: str


class Session:
    """The state that all calls of a client share. A race between threads costs at most another call."""

    def __init__(self, endpoints: str | Sequence[str], timeout: float) -> None:
        if not timeout > 0:
            raise ValueError(f"the timeout must be positive, not {timeout}")
        self.endpoints = Endpoints(endpoints)
        self.timeout = timeout
        self._newest: _Received | None = None

    def read(self, request: pb.ReadRequest, backoff: Backoff | None = None) -> Steps[pb.ReadResponse]:
        response: pb.ReadResponse = yield from self._call(request, backoff or Backoff(self.timeout))
        return response

    def now(self, backoff: Backoff | None = None) -> Steps[str]:
        return (yield from self.read(pb.ReadRequest(), backoff)).at

    def commit(self, request: pb.CommitRequest, backoff: Backoff | None = None) -> Steps[Commit]:
        request.id = secrets.token_hex(16)
        response: pb.CommitResponse = yield from self._call(request, backoff or Backoff(self.timeout))
        return Commit(response.version, response.at)

    def write(self, mutations: Iterable[Mutation], conditions: Conditions = NO_CONDITIONS) -> Steps[Commit]:
        """Commits without reads. Any `at` will do for that, so one that the node rejects is replaced."""
        request = commit_request(mutations, conditions)
        backoff = Backoff(self.timeout)
        newest = self._newest
        is_recent = newest and time.monotonic() - newest.current <= AT_AGE_SECONDS_MAX
        request.at = newest.at if newest and is_recent else (yield from self.now(backoff))
        while True:
            try:
                return (yield from self.commit(request, backoff))
            except Conflict, TooOld:
                self._newest = None
                if (pause := backoff.next_pause()) is None:
                    raise
            yield pause
            request.at = yield from self.now(backoff)

    def _call(self, request: pb.ReadRequest | pb.CommitRequest, backoff: Backoff) -> Steps[Any]:
        is_commit = isinstance(request, pb.CommitRequest)
        attempts = Attempts(self.endpoints, backoff)
        began = time.monotonic()
        maybe_written = False
        reason = ""
        while isinstance(reply := (yield Call(attempts.endpoint(), request, attempts.seconds())), Failure):
            if reply.error:
                # Only these two also speak for the earlier copies of a commit.
                if maybe_written and not isinstance(reply.error, Conflict | ConditionFailed):
                    raise UnknownOutcome(reply.message)
                raise reply.error
            maybe_written |= is_commit and reply.may_write
            # A timeout says less about the cause than an earlier failure does.
            if not (reason and reply.timed_out):
                reason = reply.message
            if (pause := attempts.handle_failure(reply)) is None:
                raise (UnknownOutcome if maybe_written else Unavailable)(reason)
            yield pause
        if is_commit or not request.at:
            received = _Received(int(reply.at.partition("@")[0]), began, reply.at)
            self._newest = max(self._newest or received, received)
        return reply
