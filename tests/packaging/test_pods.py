"""The pods of packaging/kubernetes, set up by docs/operate/separate-servers.md, form a cluster and survive a move."""

import json
import os
import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import TestCase

from harness import attempt, documented, eventually, packages, run, temporary_directory
from pods import Cluster, manifest


def documented_secrets():
    """Makes the certificates with the manual's commands, and returns the secret that its other command creates."""
    steps = documented("docs/operate/separate-servers.md", "Start separate servers")
    commands = "\n".join(" ".join(step) for step in steps)
    directory = temporary_directory()
    environment = {**os.environ, "PATH": f"{packages()}:{os.environ['PATH']}"}
    for command in re.findall(r"flotilla cert create.*", commands):
        run("bash", "-c", command, cwd=directory, env=environment)
    name, options = re.search(r"create secret generic (\S+) (.*)", commands).groups()
    files = [option.removeprefix("--from-file=") for option in run("bash", "-c", f"echo {options}").split()]
    return {name: {Path(file).name: directory / file for file in files}}


class Pods(TestCase):
    def flotilla(self, pod, *args):
        return run(*pod.exec("flotilla", *args))

    def wait_for_probes(self, pods):
        for pod in pods:
            for kind in ["startup", "liveness", "readiness"]:
                eventually(lambda pod, kind: self.assertTrue(pod.passes(kind), f"{pod.name}: {kind}"), pod, kind)

    def start(self, pods):
        first, *others = (pod for name, pod in pods.items() if "scheduler" in name)
        stores = [pod for name, pod in pods.items() if "store" in name]
        for number, pod in enumerate([*stores, first]):
            pod.create(f"node-{number % 3}.example")
        # Without a majority of the schedulers, the pods are alive and not ready.
        for pod in [stores[0], first]:
            eventually(lambda pod: self.assertTrue(pod.passes("liveness")), pod)
        with ThreadPoolExecutor() as pool:
            self.assertEqual(list(pool.map(lambda pod: pod.passes("readiness"), [stores[0], first])), [False, False])
        for number, pod in enumerate(others, 1):
            pod.create(f"node-{number}.example")
        gateways = [pod for name, pod in pods.items() if "gateway" in name]
        for number, pod in enumerate(gateways):
            pod.create(f"node-{number}.example")
        self.wait_for_probes(pods.values())
        status = json.loads(eventually(self.flotilla, stores[0], "status", "-o", "json"))
        self.assertEqual([one["address"] for one in status["gateways"]], [f"{pod.dns_name}:23790" for pod in gateways])
        self.assertNotIn("share the host", str(status["warnings"]))
        for command, shown in documented("docs/operate/separate-servers.md", "Use separate servers"):
            name, args = re.fullmatch(r"kubectl -n flotilla exec (\S+) -- (.*)", command).groups()
            printed = eventually(run, *pods[name].exec(*shlex.split(args, comments=True)))
            self.assertIn(shown, printed)

    def leaders(self, pods):
        """Waits until the cluster is healthy. Returns the pods of the leading scheduler and of the store that leads most."""
        status = json.loads(eventually(self.flotilla, pods["flotilla-store-0"], "status", "-o", "json"))
        self.assertEqual([len(status["schedulers"]), len(status["stores"])], [3, 3])
        scheduler = max(status["schedulers"], key=lambda member: member["leads"])
        store = max(status["stores"], key=lambda store: store["leaders"])
        return [pods[scheduler["name"]], pods[store["address"].split(".")[0]]]

    def move(self, pods):
        moved = self.leaders(pods)
        others = [pod for pod in pods.values() if pod not in moved and "gateway" not in pod.name]
        addresses = [pod.address for pod in moved]
        self.assertEqual([pod.delete() for pod in moved], [0, 0], "SIGTERM ends them cleanly")
        self.wait_for_probes(others)
        self.flotilla(others[-1], "--timeout=1m", "txn", "put moved yes")
        occupied_node = others[-1].environment["NODE"]
        # Each gets the lowest free address, so they return in the order that exchanges theirs.
        for pod in sorted(moved, key=lambda pod: pod.address, reverse=True):
            pod.create(occupied_node)
        self.assertEqual([pod.address for pod in moved], addresses[::-1])
        self.wait_for_probes(moved)
        self.leaders(pods)
        self.assertIn(f"share the host {occupied_node}", attempt(*moved[1].exec("flotilla", "doctor")).stderr)

        # Now every majority needs the pods that have moved.
        self.assertEqual([pod.delete() for pod in [others[0], others[-1]]], [0, 0])
        self.assertEqual(self.flotilla(moved[1], "--timeout=1m", "get", "moved", "--at", "now"), "yes")
        self.flotilla(moved[1], "--timeout=1m", "txn", "put moved twice")

    def test_the_manifests_of_nodes_name_the_same_image(self):
        [separate], [nodes] = manifest("kustomization.yaml"), manifest("nodes/kustomization.yaml")
        self.assertEqual(nodes["images"], separate["images"])

    def test_pods_return_with_other_addresses(self):
        cluster = Cluster(self, documented_secrets())
        try:
            self.start(cluster.pods)
            self.move(cluster.pods)
        except Exception:
            print(cluster.logs())
            raise
