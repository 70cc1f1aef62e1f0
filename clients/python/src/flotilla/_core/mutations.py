"""The mutations of a commit, and the request that carries them."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from .._proto import keys_pb2 as pb
from .keys import Data, KeyRange, encode


@dataclass(slots=True)
class Put:
    key: Data
    value: Data


@dataclass(slots=True)
class Delete:
    key: Data


@dataclass(slots=True, kw_only=True)
class DeleteRange:
    """Deletes the keys with `prefix`, or those from `start` up to but without `end`."""

    prefix: Data | None = None
    start: Data | None = None
    end: Data | None = None

    def __post_init__(self) -> None:
        if self.prefix is None and self.start is None and self.end is None:
            raise ValueError('name a prefix, a start or an end; prefix="" deletes all keys')


@dataclass(slots=True)
class Add:
    """Adds to a decimal integer of 64 bits. An absent key counts as 0."""

    key: Data
    amount: int


type Mutation = Put | Delete | DeleteRange | Add
# The version that each key must have; 0 means absent.
type Conditions = Mapping[bytes, int] | Mapping[str, int] | Mapping[Data, int]


def version_condition(key: Data, version: int | None) -> Conditions | None:
    return None if version is None else {encode(key): version}


def commit_request(mutations: Iterable[Mutation], conditions: Conditions | None = None) -> pb.CommitRequest:
    request = pb.CommitRequest()
    for key, version in conditions.items() if conditions else ():
        request.conditions.add(key=encode(key), version=version)
    # Filling a message in place is faster than building and copying one.
    append = request.mutations.add
    for mutation in mutations:
        if isinstance(mutation, Put):
            put = append().put
            put.key = encode(mutation.key)
            put.value = encode(mutation.value)
        elif isinstance(mutation, Delete):
            append().delete.key = encode(mutation.key)
        elif isinstance(mutation, Add):
            add = append().add
            add.key = encode(mutation.key)
            add.amount = mutation.amount
        elif isinstance(mutation, DeleteRange):
            append(delete=KeyRange.of(mutation.prefix, mutation.start, mutation.end).message())
        else:
            raise TypeError(f"not a mutation: {mutation!r}")
    return request
