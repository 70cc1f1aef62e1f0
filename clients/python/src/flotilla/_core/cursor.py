"""The position of a watch. It joins messages to whole commits, and decides where and when a stream is resumed."""

from .._proto import keys_pb2 as pb
from .attempts import Attempts, Backoff, Failure
from .errors import Unavailable
from .keys import KeyRange
from .results import Batch, Change
from .session import Session

# A node sends a message at least every ten seconds.
SILENCE_SECONDS_MAX = 25.0
# A stream that breaks right after its first message is not reopened in a tight loop.
RESUME_SECONDS_MIN = 0.05


class Cursor:
    def __init__(self, session: Session, keys: KeyRange, after: str | None) -> None:
        self.request = pb.WatchRequest(range=keys.message(), after=after)
        self._session = session
        self._changes: list[Change] = []
        self._attempts = Attempts(session.endpoints, Backoff(session.timeout))
        self._has_answered = False

    def endpoint(self) -> str:
        return self._attempts.endpoint()

    def seconds(self) -> float:
        """Returns how long to wait for the next message."""
        return SILENCE_SECONDS_MAX if self._has_answered else self._attempts.seconds()

    def handle_message(self, message: pb.WatchResponse) -> Batch | None:
        self._has_answered = True
        for row in message.changes:
            self._changes.append(Change(row.key, row.value if row.HasField("value") else None, row.version))
        if not message.at:
            return None
        batch = Batch(self._changes, message.at)
        self._changes = []
        self.request.after = message.at
        return batch

    def handle_failure(self, failure: Failure) -> float:
        """Returns the pause before the next stream, or raises the error that ends the watch."""
        if failure.error:
            raise failure.error
        self._changes = []
        if self._has_answered:
            self._has_answered = False
            self._attempts.restart(Backoff(self._session.timeout))
        if (pause := self._attempts.handle_failure(failure)) is None:
            raise Unavailable(failure.message)
        return max(pause, RESUME_SECONDS_MIN)
