"""Nodes with the flags that kubeadm gives to etcd come and go in its way, under Kubernetes' API server."""

import contextlib
import json
import os
import subprocess
import tempfile
import unittest
import urllib.request
from pathlib import Path

from control_plane import ControlPlane
from go_tests import etcd_tools
from harness import STEP_SECONDS_MAX, environment, eventually
from toolchains import kubernetes_programs, run

# Each node has a loopback address of its own.
HOSTS = [f"127.2.{os.getpid() % 250}.{number}" for number in [1, 2, 3]]
CLIENT_PORT, PEER_PORT, METRICS_PORT = 12379, 12380, 12381
SECRETS = "/api/v1/namespaces/default/secrets"


class Nodes(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self.data_dir = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="flotilla-test-")))
        self.etcd_endpoints = [f"https://{host}:{CLIENT_PORT}" for host in HOSTS]
        self.peer_urls = [f"https://{host}:{PEER_PORT}" for host in HOSTS]
        self.processes = {}
        self.pki = self.data_dir / "pki"
        self.flotilla("cert", "create", self.pki, f"--host={','.join(HOSTS)}")
        self.client_files = [self.pki / name for name in ["ca.pem", "client.pem", "client.key"]]
        (self.data_dir / "etcd").symlink_to(Path(os.environ["FLOTILLA_BIN"]).resolve())

    def flotilla(self, *args):
        return run(os.environ["FLOTILLA_BIN"], *args, env=environment())

    def etcdctl(self, *args, via=0):
        files = [f"--{flag}={file}" for flag, file in zip(["cacert", "cert", "key"], self.client_files)]
        common = [f"--endpoints={self.etcd_endpoints[via]}", f"--command-timeout={STEP_SECONDS_MAX}s", "-w", "json"]
        return run(etcd_tools().etcdctl, *files, *common, *args, env=environment())

    def members(self, via=0):
        return {
            member["peerURLs"][0]: member for member in json.loads(self.etcdctl("member", "list", via=via))["members"]
        }

    def start(self, number):
        flags = {
            "name": f"control-{number}",
            "data-dir": self.data_dir / str(number),
            "listen-client-urls": f"https://{HOSTS[number]}0:{CLIENT_PORT},{self.etcd_endpoints[number]}",
            "advertise-client-urls": self.etcd_endpoints[number],
            "listen-peer-urls": self.peer_urls[number],
            "initial-advertise-peer-urls": self.peer_urls[number],
            "initial-cluster": ",".join(f"control-{n}={self.peer_urls[n]}" for n in range(number + 1)),
            **({"initial-cluster-state": "existing"} if number else {}),
            "listen-metrics-urls": f"http://{HOSTS[number]}:{METRICS_PORT}",
            "snapshot-count": 10000,
            "feature-gates": "InitialCorruptCheck=true",
            "watch-progress-notify-interval": "5s",
        }
        for side, holder in [("", "scheduler"), ("peer-", "store")]:
            flags[f"{side}cert-file"] = self.pki / f"{holder}.pem"
            flags[f"{side}key-file"] = self.pki / f"{holder}.key"
            flags[f"{side}trusted-ca-file"] = self.pki / "ca.pem"
            flags[f"{side}client-cert-auth"] = "true"
        command = [self.data_dir / "etcd", *(f"--{name}={value}" for name, value in flags.items())]
        with (self.data_dir / f"etcd-{number}.log").open("a") as log:
            process = subprocess.Popen(command, stderr=log, env=environment(FLOTILLA_RESERVE_DISK_BYTES="0"))
        self.processes[number] = self.enter_context(process)
        self.callback(process.kill)

    def kill(self, number):
        self.processes[number].kill()
        self.processes[number].wait()

    def probe(self, number):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for path in ["livez", "readyz"]:
            direct.open(f"http://{HOSTS[number]}:{METRICS_PORT}/{path}", timeout=STEP_SECONDS_MAX).close()


class Kubeadm(unittest.TestCase):
    def join(self, nodes, number):
        peer_url = nodes.peer_urls[number]
        eventually(nodes.etcdctl, "member", "add", f"control-{number}", "--learner", f"--peer-urls={peer_url}")
        member_id = f"{nodes.members()[peer_url]['ID']:x}"
        with self.assertRaisesRegex(AssertionError, "in sync with leader"):
            nodes.etcdctl("member", "promote", member_id)
        nodes.start(number)
        eventually(nodes.etcdctl, "member", "promote", member_id)
        eventually(nodes.probe, number)
        self.assertEqual(nodes.members()[peer_url]["name"], f"control-{number}")

    def write(self, api, name):
        status, answer, failures = api.request("POST", SECRETS, {"metadata": {"name": name}})
        self.assertTrue(status == 201 or (status == 409 and failures), answer)

    def test_the_api_server_outlives_the_first_node(self):
        programs = kubernetes_programs()
        with Nodes() as nodes, ControlPlane(programs, nodes) as api:
            nodes.start(0)
            eventually(nodes.probe, 0)
            api.start(*(f"--etcd-{kind}file={file}" for kind, file in zip(["ca", "cert", "key"], nodes.client_files)))
            eventually(self.write, api, "a")
            self.join(nodes, 1)
            self.join(nodes, 2)

            # A promoted member has the data, so the first node may fail at once.
            nodes.kill(0)
            self.write(api, "b")
            self.assertCountEqual(nodes.members(via=1), nodes.peer_urls)
            nodes.start(0)
            eventually(nodes.probe, 0)

            first = f"{nodes.members()[nodes.peer_urls[0]]['ID']:x}"
            eventually(lambda: nodes.etcdctl("member", "remove", first, via=1))
            nodes.kill(0)
            self.write(api, "c")
            self.assertCountEqual(nodes.members(via=1), nodes.peer_urls[1:])
            self.assertEqual([item["metadata"]["name"] for item in api.call("GET", SECRETS)["items"]], ["a", "b", "c"])
