"""What calls return. An `at` names a snapshot, and can begin a read or a watch."""

from dataclasses import dataclass


@dataclass(slots=True)
class Row:
    """`version` is the timestamp of the commit that wrote the row. With `keys_only`, the value is empty."""

    key: bytes
    value: bytes
    version: int


@dataclass(slots=True)
class Change:
    """A deletion has no value."""

    key: bytes
    value: bytes | None
    version: int


@dataclass(slots=True)
class Batch:
    """The changes of whole commits, in commit order. A watch after `at` goes on with the next commit."""

    changes: list[Change]
    at: str


@dataclass(slots=True)
class Commit:
    """The version of the rows that were written, and the first snapshot that has them."""

    version: int
    at: str


@dataclass(slots=True)
class Outcome[Value]:
    """What a transaction's function returned. If it wrote nothing, `version` is None, and `at` is what it read."""

    value: Value
    version: int | None
    at: str
