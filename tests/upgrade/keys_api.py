"""Calls the API for transactional keys in JSON, which needs no client library."""

import json
import secrets
import ssl
from typing import Any

from harness import HTTP_ERRORS, request


def call(server: str, method: str, body: object, tls: ssl.SSLContext | None = None) -> Any:
    with request(server, f"/v1/{method}", body, tls=tls) as response:
        return json.load(response)


def commit_request(server: str, *mutations: object) -> dict[str, object]:
    """Returns a request with an id, which takes effect once however often it is sent."""
    return {"at": call(server, "read", {})["at"], "id": secrets.token_hex(8), "mutations": mutations}


def rows(server: str, prefix: str) -> Any:
    """Returns the keys with their values and versions. They must fit into one page."""
    page = call(server, "read", {"ranges": [{"prefix": prefix}]})
    assert not page["rest"], page
    return page["rows"]


def admits(server: str, tls: ssl.SSLContext) -> bool:
    """Whether the server answers a client with this certificate."""
    try:
        call(server, "read", {}, tls)
    except HTTP_ERRORS:
        return False
    return True
