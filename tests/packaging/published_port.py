"""Forwards a loopback port of one host into the network of another, as Docker's proxy does."""

import contextlib
import ctypes
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path


def socket_on(host):
    """A socket stays in the network namespace of the thread that has created it."""

    def create():
        with Path(host.namespace("net")).open("rb") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
        return socket.socket()

    with ThreadPoolExecutor() as thread:
        return thread.submit(create).result()


def copy(source, sink):
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


class PublishedPort:
    """Listens at `port` of the host `outside`, and connects to the address `target` from the host `inside`."""

    def __init__(self, outside, port, inside, target):
        self.inside = inside
        self.target = target
        self.listener = socket_on(outside)
        self.listener.bind(("127.0.0.1", port))
        self.listener.listen()
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)

    def _accept(self):
        with self.listener, contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                threading.Thread(target=self._forward, args=[client], daemon=True).start()

    def _forward(self, client):
        with client, socket_on(self.inside) as server:
            server.connect(self.target)
            answers = threading.Thread(target=copy, args=[server, client], daemon=True)
            answers.start()
            copy(client, server)
            answers.join()
