"""A proxy before the nodes that lets a test decide what happens to each commit. It speaks gRPC, and JSON over HTTP/1.1.

A *fault* is a function of a `Commit`. It sends as many copies as it likes, and returns the reply for the client, or
None to break the connection. The proxy also breaks the connection if its node is dead.
"""

import contextlib
import functools
import http.client
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

import grpc
from forwarder import Forwarder, in_background
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet
from polling import SECONDS_MAX

SERVICE = "flotilla.v1.Keys"
OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_reconnect_backoff_ms", 200),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.enable_http_proxy", 0),
    ("grpc.so_reuseport", 0),
]
HTTP_CODES = {"aborted": 409, "permission_denied": 403, "unavailable": 503, "resource_exhausted": 429, "unknown": 500}


class Reply(NamedTuple):
    """A response, or a status with its message in `body`. `verbatim` has the code and type of a node's HTTP reply."""

    code: str
    body: bytes
    key: bytes | None = None
    verbatim: tuple[int, str] | None = None
    # Whether a gRPC status has the trailer by which a node says that this copy of a commit was not written.
    not_written: bool = False


def status(code, key=None):
    return Reply(code, b"the proxy has made this up", key)


def text_field(body, name, number):
    """Returns a field of a message in JSON or protobuf. No message in protobuf begins with a brace."""
    if body.startswith(b"{"):
        return json.loads(body).get(name, "")
    return b"".join(one.data for one in UnknownFieldSet(Empty.FromString(body)) if one.field_number == number).decode()


class Commit:
    def __init__(self, body, send):
        self.body = body
        self.at, self.id = text_field(body, "at", 1), text_field(body, "id", 5)
        # `send(n)` sends a copy to the n-th node after the proxy's own. It returns None if that gave no reply.
        self.send = send


def forward(commit):
    return commit.send(0)


class Proxy(Forwarder):
    """Reads and watches go to the first of `nodes`. `faults` is an iterator; after its end, commits pass."""

    def __init__(self, nodes, faults=()):
        self.nodes = nodes
        self.faults = iter(faults)
        self.commits = []
        # A read that is sent again counts once.
        self.reads = set()
        # This many watches are broken after a message that ends inside a commit.
        self.watches_to_break = 0
        self.lock = threading.Lock()
        self.channels = [grpc.insecure_channel(node, OPTIONS) for node in nodes]
        self.grpc = grpc.server(ThreadPoolExecutor(32), [GrpcHandler(self).methods()], options=OPTIONS)
        grpc_port = self.grpc.add_insecure_port("127.0.0.1:0")
        self.grpc.start()
        self.http = ThreadingHTTPServer(("127.0.0.1", 0), JsonHandler)
        self.http.proxy = self
        in_background(self.http.serve_forever, 0.02)
        # HTTP/2 begins with PRI, and HTTP/1.1 with POST.
        super().__init__(lambda start: f"127.0.0.1:{grpc_port if start == b'PR' else self.http.server_port}")

    def handle(self, method, body, send):
        if method.lower() == "read":
            self.reads.add(body)
            reply = send(0)
        else:
            commit = Commit(body, lambda offset: send(offset % len(self.nodes)))
            with self.lock:
                self.commits.append(commit)
                fault = next(self.faults, forward)
            reply = fault(commit)
        if reply is None:
            self.cut()
        return reply

    def breaks_watch(self, message):
        if self.watches_to_break and not text_field(message, "at", 2):
            self.watches_to_break -= 1
            return True
        return False

    def close(self):
        super().close()
        self.grpc.stop(0)
        self.http.shutdown()
        self.http.server_close()
        for channel in self.channels:
            channel.close()


def reply_of(error):
    """Returns a node's status, or None if it is unavailable. A client could mistake that text for its own gRPC's."""
    if error.code().name in ("UNAVAILABLE", "CANCELLED"):
        return None
    key = dict(error.trailing_metadata() or ()).get("flotilla-key-bin")
    return Reply(error.code().name.lower(), error.details().encode(), key)


class GrpcHandler:
    def __init__(self, proxy):
        self.proxy = proxy

    def methods(self):
        methods = {
            "Read": grpc.unary_unary_rpc_method_handler(functools.partial(self.unary, "Read")),
            "Commit": grpc.unary_unary_rpc_method_handler(functools.partial(self.unary, "Commit")),
            "Watch": grpc.unary_stream_rpc_method_handler(self.watch),
        }
        return grpc.method_handlers_generic_handler(SERVICE, methods)

    def unary(self, method, body, context):
        def send(node):
            try:
                return Reply("ok", self.proxy.channels[node].unary_unary(f"/{SERVICE}/{method}")(body, SECONDS_MAX))
            except grpc.RpcError as error:
                return reply_of(error)

        reply = self.proxy.handle(method, body, send)
        return reply.body if reply and reply.code == "ok" else self.abort(context, reply)

    def watch(self, body, context):
        stream = self.proxy.channels[0].unary_stream(f"/{SERVICE}/Watch")(body)
        context.add_callback(stream.cancel)
        try:
            for message in stream:
                yield message
                if self.proxy.breaks_watch(message):
                    self.abort(context, None)
        except grpc.RpcError as error:
            self.abort(context, reply_of(error))

    @staticmethod
    def abort(context, reply):
        reply = reply or status("unavailable")
        if reply.key:
            context.set_trailing_metadata([("flotilla-key-bin", reply.key)])
        if reply.not_written:
            context.set_trailing_metadata([("flotilla-not-written", "1")])
        context.abort(grpc.StatusCode[reply.code.upper()], reply.body.decode())


class JsonHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        # Broken connections are the purpose of the proxy.
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def log_message(self, *_):
        """Keeps the requests out of the suite's output."""

    @contextlib.contextmanager
    def post(self, node, path, body):
        with contextlib.closing(http.client.HTTPConnection(self.server.proxy.nodes[node], timeout=SECONDS_MAX)) as to:
            to.request("POST", path, body, {"Content-Type": "application/json"})
            yield to.getresponse()

    def do_POST(self):
        path, body = self.path, self.rfile.read(int(self.headers["Content-Length"]))

        def send(node):
            with contextlib.suppress(OSError, http.client.HTTPException), self.post(node, path, body) as response:
                verbatim = response.status, response.headers.get("Content-Type", "text/plain")
                return Reply("ok" if response.status == 200 else "error", response.read(), verbatim=verbatim)
            return None

        if path == "/v1/watch":
            self.watch(body)
        elif reply := self.server.proxy.handle(path.removeprefix("/v1/"), body, send):
            self.respond(reply)
        else:
            self.close_connection = True

    def respond(self, reply):
        body = reply.body
        if not reply.verbatim:
            key = {"key": reply.key.decode()} if reply.key else {}
            body = json.dumps({"code": reply.code, "message": body.decode(), **key}).encode()
        code, content_type = reply.verbatim or (HTTP_CODES.get(reply.code, 400), "application/json")
        self.send_response(code)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def watch(self, body):
        self.close_connection = True
        with self.post(0, self.path, body) as response:
            self.send_response(response.status)
            self.send_header("Content-Type", response.headers.get("Content-Type", "text/plain"))
            self.send_header("Transfer-Encoding", "chunked")
            self.send_header("Connection", "close")
            self.end_headers()
            for line in response:
                self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))
                if self.server.proxy.breaks_watch(line):
                    return
            self.wfile.write(b"0\r\n\r\n")
