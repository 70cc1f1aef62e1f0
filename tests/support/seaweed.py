"""A SeaweedFS server on loopback, which speaks S3, and the requests with which tests look into any such server."""

import base64
import contextlib
import hashlib
import hmac
import http.client
import json
import os
import random
import re
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote, urlencode

from polling import wait_until
from toolchains import conda_programs

BUCKET = "backups"
KEY_ID = "test-key"
SECRET_KEY = "test-secret-4f1c9a"
START_SECONDS_MAX = 120
PORT_FLAGS = [f"-{part}.port{kind}" for part in ["s3", "master", "volume", "filer"] for kind in ["", ".grpc"]]

Fields = dict[str, str]


def program() -> Path:
    return conda_programs("SEAWEEDFS_BIN", "weed", ["seaweedfs"]) / "weed"


def clean_environment() -> dict[str, str]:
    """The environment without the caller's keys, endpoints and proxies."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("AWS_", "FLOTILLA_", "ETCDCTL_", "WEED_")) and not name.lower().endswith("_proxy")
    }


def free_ports(count: int) -> list[int]:
    """The ports lie below those that the kernel assigns, so they stay free while a server restarts."""
    ports: set[int] = set()
    while len(ports) < count:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", random.randrange(10_000, 20_000)))
            ports.add(probe.getsockname()[1])
    return list(ports)


def signed_headers(method: str, path: str, query: str, body: bytes, headers: Fields) -> Fields:
    """Adds the checksums of the body, and the headers of AWS Signature Version 4."""
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    digest = hashlib.sha256(body).hexdigest()
    md5 = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    headers = dict(sorted({**headers, "content-md5": md5, "x-amz-content-sha256": digest, "x-amz-date": now}.items()))
    names = ";".join(headers)
    lines = [method, path, query, *(f"{name}:{value}" for name, value in headers.items()), "", names, digest]
    request_digest = hashlib.sha256("\n".join(lines).encode()).hexdigest()
    scope = f"{now[:8]}/us-east-1/s3/aws4_request"
    signature = f"AWS4{SECRET_KEY}".encode()
    for text in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{request_digest}"]:
        signature = hmac.digest(signature, text.encode(), "sha256")
    fields = f"Credential={KEY_ID}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
    return {**headers, "authorization": f"AWS4-HMAC-SHA256 {fields}"}


class S3Server:
    """A server on loopback that has the bucket, and takes the keys of the tests."""

    def __init__(self, port: int, bucket: str = BUCKET) -> None:
        self.port = port
        self.bucket = bucket

    def variables(self) -> dict[str, str]:
        endpoint = f"http://127.0.0.1:{self.port}"
        return {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}

    def request(
        self, method: str, key: str, body: bytes = b"", query: Fields | None = None, headers: Fields | None = None
    ) -> str:
        """Raises `OSError` unless the request succeeds. The empty key means the bucket."""
        host = f"127.0.0.1:{self.port}"
        path = quote(f"/{self.bucket}/{key}".rstrip("/"))
        encoded = urlencode(sorted((query or {}).items()), quote_via=quote)
        signed = signed_headers(method, path, encoded, body, {"host": host, **(headers or {})})
        with contextlib.closing(http.client.HTTPConnection(host, timeout=START_SECONDS_MAX)) as connection:
            connection.request(method, f"{path}?{encoded}", body, signed)
            answer = connection.getresponse()
            text = answer.read().decode()
        if answer.status >= 300:
            raise OSError(f"{method} {path}: {answer.status} {text}")
        return text

    def keys(self, prefix: str) -> list[str]:
        """The first page of the keys with this prefix."""
        return re.findall("<Key>(.*?)</Key>", self.request("GET", "", query={"prefix": prefix}))

    def versions(self, prefix: str) -> list[str]:
        """The key of each stored version with this prefix, as far as one page has them."""
        page = self.request("GET", "", query={"versions": "", "prefix": prefix})
        return re.findall("(?s)<Version>.*?<Key>(.*?)</Key>", page)

    def uploads(self, prefix: str) -> list[str]:
        """The keys of the unfinished multipart uploads."""
        keys = re.findall("<Key>/?(.*?)</Key>", self.request("GET", "", query={"uploads": ""}))
        return [key for key in keys if key.startswith(prefix)]


class Seaweed(S3Server):
    """One process with one bucket. It keeps its data and ports across `kill` and `start`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.log = directory / "log"
        self.ports = free_ports(len(PORT_FLAGS))
        super().__init__(self.ports[0])
        self.process: subprocess.Popen[bytes] | None = None
        keys = {"accessKey": KEY_ID, "secretKey": SECRET_KEY}
        identity = {"name": "test", "credentials": [keys], "actions": ["Admin", "Read", "Write", "List"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))

    def start(self) -> None:
        command = [
            str(program()),
            "-logtostderr",
            "server",
            f"-dir={self.directory}",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
            "-master.peers=none",
            "-volume.max=100",
            "-volume.minFreeSpace=100MiB",
            f"-filer.localSocket={self.directory}/filer.sock",
            "-s3",
            "-s3.config=s3.json",
            "-s3.port.iceberg=0",
            f"-s3.localSocket={self.directory}/s3.sock",
            *(f"{flag}={port}" for flag, port in zip(PORT_FLAGS, self.ports)),
        ]
        with self.log.open("a") as file:
            self.process = subprocess.Popen(
                command, cwd=self.directory, env=clean_environment(), stdout=file, stderr=file
            )
        wait_until(
            "SeaweedFS accepts writes", self.has_started, seconds=START_SECONDS_MAX, interval=0.3, details=self.log_end
        )

    def log_end(self) -> str:
        return self.log.read_text()[-2000:]

    def has_started(self) -> bool:
        assert self.process and self.process.poll() is None, f"SeaweedFS has ended:\n{self.log_end()}"
        return self.accepts_writes()

    def accepts_writes(self) -> bool:
        with contextlib.suppress(OSError):
            self.request("PUT", "")
        with contextlib.suppress(OSError):
            # A new server answers its first write at once, and then stalls writes for about 13 s.
            for _ in range(3):
                self.request("PUT", "ready", body=b"ready")
                time.sleep(0.3)
            return True
        return False

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        # No flag moves these sockets.
        for port in self.ports:
            for path in Path("/tmp").glob(f"seaweedfs-*-grpc-{port}.sock"):
                path.unlink()


@contextlib.contextmanager
def running_seaweed() -> Iterator[Seaweed]:
    with tempfile.TemporaryDirectory(prefix="flotilla-s3-") as directory:
        server = Seaweed(Path(directory))
        try:
            server.start()
            yield server
        finally:
            server.kill()
