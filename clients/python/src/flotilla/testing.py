"""A real cluster for a test. With pytest, the fixture `flotilla_db` starts one."""

import contextlib
import json
import os
import subprocess
import tempfile
from collections.abc import Iterator

# Another process may take a free port before the cluster listens on it. The playground then exits with this code.
SERVER_FAILED = 1
STARTS_MAX = 3


@contextlib.contextmanager
def cluster(nodes: int = 1) -> Iterator[list[str]]:
    """Starts an empty cluster on free ports, and yields its endpoints. FLOTILLA_BIN names the binary, or else PATH.

    The cluster and its data end with the `with` block, or with this process, even if that is killed.
    """
    command = [os.environ.get("FLOTILLA_BIN") or "flotilla", "playground", f"--nodes={nodes}", "--with-parent"]
    command += ["--ephemeral", "--port=0", "--print=json", "--store-setting=reserve_disk_bytes=0"]
    with tempfile.TemporaryFile("w+") as log:
        for _ in range(STARTS_MAX):
            pipe = subprocess.PIPE
            with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, start_new_session=True) as process:
                assert process.stdout
                if report := process.stdout.readline():
                    try:
                        yield json.loads(report)["endpoints"]
                    finally:
                        process.terminate()
                    return
            if process.returncode != SERVER_FAILED:
                break
        log.seek(0)
        raise RuntimeError(f"the cluster did not start: {log.read().strip()}")
