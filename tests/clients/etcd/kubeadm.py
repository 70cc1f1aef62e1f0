"""Nodes with the flags that kubeadm gives to etcd come and go in its way, under Kubernetes' API server."""

import contextlib
import json
import os
import shutil
import subprocess
import tempfile
import unittest
import urllib.request
from pathlib import Path

from control_plane import ControlPlane
from go_tests import etcd_tools, real_etcd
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
        self.install(os.environ["FLOTILLA_BIN"])

    def install(self, program):
        """Makes a program the `etcd` of all later starts."""
        (self.data_dir / "etcd").unlink(missing_ok=True)
        (self.data_dir / "etcd").symlink_to(Path(program).resolve())

    def api_server_flags(self):
        return [f"--etcd-{kind}file={file}" for kind, file in zip(["ca", "cert", "key"], self.client_files)]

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

    def identity(self, number, last):
        """The flags that `etcdutl` needs too, in a cluster of the members up to `last`."""
        return {
            "name": f"control-{number}",
            "data-dir": self.data_dir / str(number),
            "initial-advertise-peer-urls": self.peer_urls[number],
            "initial-cluster": ",".join(f"control-{n}={self.peer_urls[n]}" for n in range(last + 1)),
        }

    def start(self, number):
        flags = {
            **self.identity(number, last=number),
            "listen-client-urls": f"https://{HOSTS[number]}0:{CLIENT_PORT},{self.etcd_endpoints[number]}",
            "advertise-client-urls": self.etcd_endpoints[number],
            "listen-peer-urls": self.peer_urls[number],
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

    def start_all(self):
        for number in range(len(HOSTS)):
            self.start(number)
        for number in range(len(HOSTS)):
            eventually(self.probe, number)

    def stop_all(self):
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            process.wait(STEP_SECONDS_MAX)

    def restore_all(self, snapshot):
        """Restores with the options that etcd's manual gives for Kubernetes."""
        for number in range(len(HOSTS)):
            shutil.rmtree(self.data_dir / str(number))
            identity = [f"--{name}={value}" for name, value in self.identity(number, last=len(HOSTS) - 1).items()]
            for_kubernetes = ["--bump-revision=1000000000", "--mark-compacted"]
            run(etcd_tools().etcdutl, "snapshot", "restore", snapshot, *identity, *for_kubernetes)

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
            api.start(*nodes.api_server_flags())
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

    def secrets(self, api):
        """The identity and revision of each Secret, by its name."""
        items = [item["metadata"] for item in api.call("GET", SECRETS)["items"]]
        return {item["name"]: (item["uid"], item["resourceVersion"]) for item in items}

    def check_and_write(self, api, known, name):
        """Returns the Secrets after one more was added to those that must be there."""
        self.assertEqual(self.secrets(api), known)
        self.write(api, name)
        return self.secrets(api)

    def test_the_objects_outlive_the_move_in_a_replacement_a_restore_and_the_way_back(self):
        programs = kubernetes_programs()
        with Nodes() as nodes, ControlPlane(programs, nodes) as api:
            nodes.install(real_etcd())
            nodes.start(0)
            eventually(nodes.probe, 0)
            self.join(nodes, 1)
            self.join(nodes, 2)
            api.start(*nodes.api_server_flags())
            eventually(self.write, api, "in-etcd")
            known = self.secrets(api)

            nodes.stop_all()
            nodes.install(os.environ["FLOTILLA_BIN"])
            nodes.start_all()
            known = self.check_and_write(api, known, "moved-in")

            nodes.kill(2)
            shutil.rmtree(nodes.data_dir / "2")
            lost = f"{nodes.members()[nodes.peer_urls[2]]['ID']:x}"
            eventually(nodes.etcdctl, "member", "remove", lost)
            self.join(nodes, 2)
            known = self.check_and_write(api, known, "replaced")

            snapshot = nodes.data_dir / "snapshot.db"
            nodes.etcdctl("snapshot", "save", snapshot)
            self.write(api, "after-the-snapshot")
            nodes.stop_all()
            nodes.restore_all(snapshot)
            nodes.start_all()
            known = self.check_and_write(api, known, "restored")

            nodes.etcdctl("snapshot", "save", snapshot)
            nodes.stop_all()
            nodes.restore_all(snapshot)
            nodes.install(real_etcd())
            nodes.start_all()
            known = self.check_and_write(api, known, "back-in-etcd")
            self.assertCountEqual(known, ["in-etcd", "moved-in", "replaced", "restored", "back-in-etcd"])
