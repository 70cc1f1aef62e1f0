"""The errors of the client. Each has the message of the server, or of the connection."""


class Error(Exception):
    """The base of all errors that a call can end with."""


class _ErrorWithKey(Error):
    def __init__(self, message: str, key: bytes | None = None) -> None:
        super().__init__(message)
        self.key = key


class Conflict(_ErrorWithKey):
    """What a transaction read kept changing until the timeout. `key` changed last. Nothing was written."""


class ConditionFailed(_ErrorWithKey):
    """`key` does not have the required version. Nothing was written."""


class TooOld(Error):
    """The snapshot is garbage-collected, before a recovery, or of another cluster. Read anew."""


class Refused(Error):
    """The request is invalid, exceeds a limit, or is not permitted. Nothing was written."""


class Unavailable(Error):
    """No endpoint has served the call within the timeout. Nothing was written."""


class UnknownOutcome(Error):
    """The commit may have taken effect, or may still do so, at most once."""
