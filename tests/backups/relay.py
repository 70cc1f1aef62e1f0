"""A TCP relay between a command and the test's S3 server. Its faults begin after a number of bytes, not at a time."""

import contextlib
import math
import socket
import ssl
import threading
from select import select


class Relay:
    """While it is away, it closes each connection, or with `is_silent` discards what it receives."""

    def __init__(self, server_port: int) -> None:
        self.server_port = server_port
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.tls: ssl.SSLContext | None = None
        self.connections = 0
        self.bytes_left = math.inf
        self.is_silent = False
        # The answer to the next request that contains all of these is lost.
        self.unanswered: list[bytes] = []
        self.lock = threading.Lock()
        threading.Thread(target=self.accept, daemon=True).start()

    def leave_after(self, count: float, is_silent: bool = False) -> None:
        with self.lock:
            self.bytes_left = count
            self.is_silent = is_silent

    def come_back(self) -> None:
        self.leave_after(math.inf)

    def is_away(self) -> bool:
        return self.bytes_left <= 0

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                self.connections += 1
                threading.Thread(target=self.serve, args=[client], daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError):
            if self.tls:
                client = self.tls.wrap_socket(client, server_side=True)
            with client, socket.create_connection(("127.0.0.1", self.server_port)) as server:
                self.copy(client, server)
                while self.is_silent and client.recv(1 << 16):
                    pass

    def copy(self, client: socket.socket, server: socket.socket) -> None:
        loses_answer = False
        while True:
            for source in select([client, server], [], [])[0]:
                data = source.recv(1 << 16)
                with self.lock:
                    self.bytes_left -= len(data)
                    if self.unanswered and all(text in data for text in self.unanswered):
                        self.unanswered = []
                        loses_answer = True
                if not data or self.is_away() or (loses_answer and source is server):
                    return
                (server if source is client else client).sendall(data)
