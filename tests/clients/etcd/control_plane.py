"""Kubernetes' API server and controller manager on loopback, and a client of that API."""

import contextlib
import http.client
import json
import secrets
import socket
import ssl
import subprocess
import tempfile
import threading
from pathlib import Path
from typing import Any

from harness import STEP_SECONDS_MAX, eventually
from polling import wait_until

# Each compaction discards the revisions that were old at the previous one.
COMPACTION_SECONDS = 10


class Stopped(Exception):
    """The control plane has ended, so no request can succeed any more."""


class ControlPlane(contextlib.ExitStack):
    """The processes run inside `with`. A failure there prints the ends of their logs."""

    def __init__(self, programs, cluster):
        super().__init__()
        self.programs, self.cluster = programs, cluster
        self.processes, self.connections, self.local = {}, [], threading.local()
        self.token = secrets.token_hex()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port = listener.getsockname()[1]

    def start(self, *etcd_flags):
        files = self.files = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="flotilla-test-")))
        self.callback(lambda: [connection.close() for connection in self.connections])
        self.push(self.print_logs)
        self.cluster.flotilla("cert", "create", files)
        self.tls = ssl.create_default_context(cafile=files / "ca.pem")
        (files / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        self.spawn(
            "kube-apiserver",
            f"--etcd-servers={','.join(self.cluster.etcd_endpoints)}",
            *etcd_flags,
            f"--etcd-compaction-interval={COMPACTION_SECONDS}s",
            # Without a cache, every list and watch of Secrets is one of a gateway.
            "--watch-cache-sizes=secrets#0",
            "--bind-address=127.0.0.1",
            f"--secure-port={self.port}",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.0.0.0/24",
            f"--tls-cert-file={files}/store.pem",
            f"--tls-private-key-file={files}/store.key",
            f"--token-auth-file={files}/tokens",
            "--service-account-issuer=test",
            f"--service-account-key-file={files}/admin.pem",
            f"--service-account-signing-key-file={files}/admin.key",
        )
        eventually(self.call, "GET", "/readyz")
        server = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": f"{files}/ca.pem"}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (files / "kubeconfig").write_text(json.dumps(config))
        self.spawn(
            "kube-controller-manager",
            f"--kubeconfig={files}/kubeconfig",
            "--secure-port=0",
            f"--flex-volume-plugin-dir={files}/plugins",
            "--leader-elect",
            # The manager exits if it cannot renew its lease in time. The default of 10 s is tight on a busy machine.
            "--leader-elect-renew-deadline=60s",
            "--leader-elect-lease-duration=90s",
        )

    def spawn(self, name, *flags):
        with (self.files / f"{name}.log").open("w") as log:
            pipes = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.processes[name] = self.enter_context(subprocess.Popen([self.programs / name, *flags], **pipes))
        self.callback(self.processes[name].kill)

    def print_logs(self, failure, *_):
        if failure:
            for log in [*self.files.glob("*.log"), *Path(self.cluster.data_dir).glob("node-*.log")]:
                print(f"{log.name} ends with:\n{log.read_text(errors='replace')[-4000:]}")

    def connect(self, timeout):
        return http.client.HTTPSConnection("127.0.0.1", self.port, context=self.tls, timeout=timeout)

    def send(self, connection, method, path, body=None):
        for name, process in list(self.processes.items()):
            if process.poll() is not None:
                raise Stopped(f"{name} has ended with {process.returncode}")
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        connection.request(method, path, body and json.dumps(body).encode(), headers)
        return connection.getresponse()

    def request(self, method, path, body=None):
        """Returns the status, the answer, and the number of earlier attempts, each of which may have had an effect."""
        if not hasattr(self.local, "connection"):
            self.local.connection = self.connect(STEP_SECONDS_MAX)
            self.connections.append(self.local.connection)
        failures = []

        def attempt() -> tuple[int, Any, int] | None:
            try:
                response = self.send(self.local.connection, method, path, body)
                answer = response.read()
                if response.status < 500 and response.status != 429:
                    is_json = response.getheader("Content-Type") == "application/json"
                    return response.status, json.loads(answer) if is_json else answer, len(failures)
            except (OSError, http.client.HTTPException) as error:
                self.local.connection.close()
                answer = error
            failures.append(answer)
            return None

        return wait_until(f"{method} {path} is served", attempt, seconds=STEP_SECONDS_MAX, details=lambda: failures[-1])

    def call(self, method, path, body=None):
        status, answer, _ = self.request(method, path, body)
        assert status < 300, f"{method} {path}: {status} {answer}"
        return answer

    def watch(self, path):
        """Yields the events of one request, until the server ends it."""
        with contextlib.closing(self.connect(None)) as connection:
            response = self.send(connection, "GET", f"{path}&watch=true")
            assert response.status == 200, f"{path}: {response.status} {response.read()}"
            with contextlib.suppress(OSError, http.client.HTTPException):
                for line in response:
                    if line.endswith(b"\n"):
                        yield json.loads(line)
