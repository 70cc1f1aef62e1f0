"""A TCP port on loopback that forwards its connections, and can break or freeze them."""

import contextlib
import socket
import threading
import time


def in_background(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def shut_down(connection):
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


class Forwarder:
    """`route` gets the first two bytes of a connection, and returns the endpoint for it."""

    def __init__(self, route):
        self.route = route
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.connections = set()
        # When the first byte of the newest connection came, or 0.
        self.connected = 0
        # While this is cleared, neither data nor the end of a connection gets through.
        self.flowing = threading.Event()
        self.flowing.set()
        in_background(self.accept)

    def accept(self):
        with self.listener, contextlib.suppress(OSError):
            while True:
                in_background(self.serve, self.listener.accept()[0])

    def serve(self, client):
        self.connections.add(client)
        with client, contextlib.suppress(OSError):
            host, port = self.route(client.recv(2, socket.MSG_PEEK | socket.MSG_WAITALL)).rsplit(":", 1)
            self.connected = time.monotonic()
            with socket.create_connection((host, port)) as server:
                responses = in_background(self.copy, server, client)
                self.copy(client, server)
                responses.join()
        self.connections.discard(client)

    def copy(self, source, target):
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                self.flowing.wait()
                target.sendall(data)
        self.flowing.wait()
        shut_down(target)

    def cut(self):
        for connection in self.connections.copy():
            shut_down(connection)

    def close(self):
        shut_down(self.listener)
        self.cut()
        self.flowing.set()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()
