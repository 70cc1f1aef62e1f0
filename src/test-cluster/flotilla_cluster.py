"""A Flotilla cluster for one test. Copy this file beside your tests.

    with Cluster(nodes=3) as cluster:
        connect(cluster.endpoint)

The cluster runs until its stdin is closed, so it also ends if the test process is killed.
"""

import json
import os
import subprocess
import tempfile
import time
import weakref
from collections.abc import Iterable
from typing import Self

# Another process may take a free port before the cluster listens on it.
ATTEMPTS_MAX = 3
# The exit code of a playground whose servers did not start. Invalid options have another one.
SERVER_FAILED = 1
# A playground gives up after this time. No attempt follows one that took so long.
READY_SECONDS = 30


class Cluster:
    """Real processes on free ports, with empty data. `args` are options of `flotilla playground`.

    It has this number of `nodes`, or else a scheduler and `stores`, by default three.

    `stop()` ends the processes and deletes the data; so does the end of `with`, or of the object.
    """

    endpoint: str
    endpoints: list[str]
    # The URLs of the nodes, or of the gateways that `--etcd` starts.
    etcd_endpoints: list[str]
    data_dir: str

    def __init__(
        self,
        stores: int | None = None,
        args: Iterable[str] = (),
        binary: str | os.PathLike[str] | None = None,
        *,
        nodes: int | None = None,
    ) -> None:
        counts = {"stores": stores, "nodes": nodes}
        binary = binary or os.environ.get("FLOTILLA_BIN") or "flotilla"
        command = [
            binary,
            "playground",
            "--with-parent",
            "--ephemeral",
            "--port=0",
            "--print=json",
            "--store-setting=reserve_disk_bytes=0",
            *(f"--{servers}={count}" for servers, count in counts.items() if count is not None),
            *args,
        ]
        began = time.monotonic()
        for _ in range(ATTEMPTS_MAX):
            with tempfile.TemporaryFile("w+") as log:
                process = subprocess.Popen(
                    command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, start_new_session=True
                )
                self.stop = weakref.finalize(self, _stop, process, os.getpid())
                assert process.stdout is not None
                if line := process.stdout.readline():
                    report = json.loads(line)
                    self.endpoints, self.data_dir = report["endpoints"], report["data_dir"]
                    self.endpoint = self.endpoints[0]
                    self.etcd_endpoints = report.get("etcd_endpoints", [])
                    return
                process.wait()
                self.stop()
                log.seek(0)
                printed = log.read().strip()
            if process.returncode != SERVER_FAILED or time.monotonic() - began >= READY_SECONDS:
                break
        raise RuntimeError(f"the cluster did not start: {printed}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def _stop(process: subprocess.Popen[bytes], owner: int) -> None:
    # A forked child must not stop the cluster. It keeps stdin open, so the owner sends a signal.
    if os.getpid() == owner:
        process.terminate()
        process.communicate()
