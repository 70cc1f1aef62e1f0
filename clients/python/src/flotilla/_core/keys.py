"""Keys and ranges of keys."""

from typing import NamedTuple, Self, TypedDict

from .._proto import keys_pb2 as pb

# A key or a value. Text is encoded as UTF-8.
type Data = bytes | str


def encode(data: Data) -> bytes:
    if isinstance(data, bytes):
        return data
    if isinstance(data, str):
        return data.encode()
    raise TypeError(f"a key or a value is bytes or str, not {type(data).__name__}")


class Keys(TypedDict, total=False):
    """The keyword arguments that name a range: one `key`, a `prefix`, or a `start` and an exclusive `end`.

    One of the two bounds may be left out. `prefix=""` has all keys.
    """

    key: Data
    prefix: Data
    start: Data
    end: Data


class KeyRange(NamedTuple):
    """The keys from `start` up to but without `end`. An empty end means that there is none."""

    start: bytes
    end: bytes

    @classmethod
    def of(cls, keys: Keys) -> Self:
        """Refuses `None`, which usually stands for a setting or a row that is missing."""
        for name, bound in keys.items():
            if name not in Keys.__optional_keys__:
                raise TypeError(f"unexpected keyword argument {name!r}")
            if not isinstance(bound, bytes | str):
                raise TypeError(f"the {name} of a range is bytes or str, not {type(bound).__name__}")
        if not keys:
            raise ValueError('name a prefix, a key, a start or an end; prefix="" has all keys')
        if len(keys) > 1 and keys.keys() != {"start", "end"}:
            raise ValueError("a range has either a key, or a prefix, or a start and an end")
        if "key" in keys:
            if not (key := encode(keys["key"])):
                raise ValueError("the key must not be empty")
            return cls(key, key + b"\0")
        if "prefix" in keys:
            prefix = encode(keys["prefix"])
            stem = prefix.rstrip(b"\xff")
            return cls(prefix, stem and stem[:-1] + bytes([stem[-1] + 1]))
        # No key lies before a caller's empty end, and none before a zero byte either.
        end = (encode(keys["end"]) or b"\0") if "end" in keys else b""
        return cls(encode(keys.get("start", b"")), end)

    def has(self, key: bytes) -> bool:
        return self.start <= key and (not self.end or key < self.end)

    def message(self) -> pb.Range:
        return pb.Range(start=self.start, end=self.end or None)
