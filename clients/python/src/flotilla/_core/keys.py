"""Keys and ranges of keys."""

from typing import NamedTuple, Self

from .._proto import keys_pb2 as pb

# A key or a value. Text is encoded as UTF-8.
type Data = bytes | str


def encode(data: Data) -> bytes:
    return data.encode() if isinstance(data, str) else data


class KeyRange(NamedTuple):
    """The keys from `start` up to but without `end`. An empty end means that there is none."""

    start: bytes
    end: bytes

    @classmethod
    def of(cls, prefix: Data | None, start: Data | None, end: Data | None) -> Self:
        if prefix is None:
            # No key lies before a caller's empty end, and none before a zero byte either.
            return cls(encode(start or b""), b"" if end is None else encode(end) or b"\0")
        if start is not None or end is not None:
            raise ValueError("a range has either a prefix, or a start and an end")
        stem = encode(prefix).rstrip(b"\xff")
        return cls(encode(prefix), stem and stem[:-1] + bytes([stem[-1] + 1]))

    def has(self, key: bytes) -> bool:
        return self.start <= key and (not self.end or key < self.end)

    def message(self) -> pb.Range:
        return pb.Range(start=self.start, end=self.end or None)
