"""The client of Flotilla, a transactional key-value store.

    with flotilla.connect(["a:2379", "b:2379"]) as db:
        db.put("greeting", "hello")

This module blocks, and `flotilla.aio` has the same for asyncio. `flotilla.testing` starts a cluster for a test.
"""

from ._blocking import Database, Snapshot, Transaction, Watch, connect
from ._core.errors import ConditionFailed, Conflict, Error, Refused, TooOld, Unavailable, UnknownOutcome
from ._core.mutations import Add, Delete, DeleteRange, Mutation, Put
from ._core.results import Batch, Change, Commit, Outcome, Row
from ._grpc import TLS

__all__ = [
    "TLS",
    "Add",
    "Batch",
    "Change",
    "Commit",
    "ConditionFailed",
    "Conflict",
    "Database",
    "Delete",
    "DeleteRange",
    "Error",
    "Mutation",
    "Outcome",
    "Put",
    "Refused",
    "Row",
    "Snapshot",
    "TooOld",
    "Transaction",
    "Unavailable",
    "UnknownOutcome",
    "Watch",
    "connect",
]
