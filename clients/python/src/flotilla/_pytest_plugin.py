"""The fixtures that pytest finds once this package is installed."""

from collections.abc import Iterator

import pytest

from ._blocking import Database, connect
from .testing import cluster


@pytest.fixture
def flotilla_endpoints() -> Iterator[list[str]]:
    """The endpoints of a new, empty cluster of one node, for example for `flotilla.aio.connect`."""
    with cluster() as endpoints:
        yield endpoints


@pytest.fixture
def flotilla_db(flotilla_endpoints: list[str]) -> Iterator[Database]:
    """A blocking client of a new, empty cluster."""
    with connect(flotilla_endpoints) as db:
        yield db
