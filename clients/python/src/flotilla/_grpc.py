"""What both clients need of gRPC: the settings of a channel, its three methods, and the meaning of a status."""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc

from ._core.attempts import Call, Failure
from ._core.errors import ConditionFailed, Conflict, Error, Refused, TooOld
from ._proto import keys_pb2 as pb

OPTIONS = [
    ("grpc.max_receive_message_length", 16 << 20),
    # By default, gRPC would avoid a restarted node for up to two minutes, also in a new client.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.use_local_subchannel_pool", 1),
    # The variable `http_proxy` is meant for the web.
    ("grpc.enable_http_proxy", 0),
]
# gRPC tells only by these texts that it had no connection. With any other, a commit counts as sent, which is safe.
NOT_CONNECTED = ("failed to connect to all addresses", "errors resolving", "DNS resolution failed")


@dataclass(frozen=True)
class TLS:
    """The files of `flotilla cert create --client`, for mutual TLS."""

    ca: str | os.PathLike[str]
    cert: str | os.PathLike[str]
    key: str | os.PathLike[str]


def credentials(tls: TLS | None) -> grpc.ChannelCredentials | None:
    if tls is None:
        return None
    return grpc.ssl_channel_credentials(*(Path(file).read_bytes() for file in (tls.ca, tls.key, tls.cert)))


class Stub:
    """The methods of a channel, which is blocking or for asyncio."""

    def __init__(self, channel: Any) -> None:
        self.channel = channel
        path = "/flotilla.v1.Keys/"
        self.read = channel.unary_unary(path + "Read", pb.ReadRequest.SerializeToString, pb.ReadResponse.FromString)
        self.commit = channel.unary_unary(
            path + "Commit", pb.CommitRequest.SerializeToString, pb.CommitResponse.FromString
        )
        self.watch = channel.unary_stream(
            path + "Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
        )

    def send(self, call: Call) -> Any:
        method = self.read if isinstance(call.request, pb.ReadRequest) else self.commit
        return method(call.request, timeout=call.seconds)


def failure(endpoint: str, status: Any) -> Failure:
    """Converts the `RpcError` of either kind of channel."""
    code, message = status.code(), status.details() or status.code().name
    trailers = {name: value for name, value in status.trailing_metadata() or ()}
    key = trailers.get("flotilla-key-bin")
    error: Error
    match code.name:
        case "ABORTED":
            error = Conflict(message, key)
        case "FAILED_PRECONDITION":
            error = ConditionFailed(message, key)
        case "OUT_OF_RANGE":
            error = TooOld(message)
        case "INVALID_ARGUMENT" | "PERMISSION_DENIED" | "UNAUTHENTICATED" | "UNIMPLEMENTED":
            error = Refused(message)
        case name:
            is_unsent = name == "UNAVAILABLE" and message.startswith(NOT_CONNECTED)
            may_write = not is_unsent and "flotilla-not-written" not in trailers
            return Failure(f"{endpoint}: {message}", timed_out=name == "DEADLINE_EXCEEDED", may_write=may_write)
    return Failure(message, error)


def silence(endpoint: str) -> Failure:
    return Failure(f"{endpoint}: the watch is silent", timed_out=True)


def end_of_stream(endpoint: str) -> Failure:
    return Failure(f"{endpoint}: the watch has ended without a status")
