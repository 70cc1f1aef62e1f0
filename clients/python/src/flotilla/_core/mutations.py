"""The mutations of a commit, and the request that carries them."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Unpack

from .._proto import keys_pb2 as pb
from .keys import Data, KeyRange, Keys, encode


@dataclass(slots=True)
class Put:
    key: Data
    value: Data


@dataclass(slots=True)
class Delete:
    key: Data


@dataclass(slots=True, init=False)
class DeleteRange:
    """Deletes the keys with `prefix`, or those from `start` up to but without `end`."""

    keys: KeyRange

    def __init__(self, **keys: Unpack[Keys]) -> None:
        self.keys = KeyRange.of(keys)


@dataclass(slots=True)
class Add:
    """Adds to a decimal integer of 64 bits. An absent key counts as 0."""

    key: Data
    amount: int


type Mutation = Put | Delete | DeleteRange | Add
# The version that each key must have; 0 means absent.
type Conditions = Mapping[bytes, int] | Mapping[str, int] | Mapping[Data, int]
NO_CONDITIONS: Conditions = frozendict()
# The default of `if_version`. It is not None, so that the version of a missing row cannot remove the condition.
ANY_VERSION = sentinel("ANY_VERSION")


def version_condition(key: Data, version: int | ANY_VERSION) -> Conditions:
    return NO_CONDITIONS if version is ANY_VERSION else {encode(key): version}


def commit_request(mutations: Iterable[Mutation], conditions: Conditions = NO_CONDITIONS) -> pb.CommitRequest:
    if not isinstance(conditions, Mapping):
        raise TypeError(f"the conditions are a mapping from keys to versions, not {type(conditions).__name__}")
    request = pb.CommitRequest()
    for key, version in conditions.items():
        if not isinstance(version, int):
            raise TypeError(f"a version is an int, or 0 for a key that must be absent, not {type(version).__name__}")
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
            append(delete=mutation.keys.message())
        else:
            raise TypeError(f"not a mutation: {mutation!r}")
    return request
