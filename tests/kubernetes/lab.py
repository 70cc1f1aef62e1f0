"""A Kubernetes cluster on one host: a control plane, CoreDNS, and machines that run real pods.

The test is process 1 of new namespaces, and the control plane runs beside it. So the kernel removes all processes, mounts
and network devices when the test ends, and no packet can leave. Only the test calls services at their virtual addresses,
so only its namespace has a kube-proxy.
"""

import json
import os
import secrets
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import polling
from machine import BRIDGE, CONTROL_ADDRESS, POD_NETWORK, SERVICE_NETWORK, STORAGE_CLASS, VOLUMES, Machine, ip
from programs import REPOSITORY, SANDBOX_IMAGE, pack_image
from toolchains import run

# Only a test that fails waits this long.
WAIT_SECONDS_MAX = 300
ETCD_URL = "http://127.0.0.1:2379"
COREFILE = """
cluster.local {{
    kubernetes {{
        kubeconfig {kubeconfig} lab
    }}
}}
. {{
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


def wait_until(what: str, condition: Callable[[], object]) -> None:
    polling.wait_until(what, condition, seconds=WAIT_SECONDS_MAX, interval=1)


def attempt(*command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input="", text=True, capture_output=True, check=False, timeout=WAIT_SECONDS_MAX)


def succeeds(*command: str | Path) -> bool:
    return attempt(*command).returncode == 0


def get(*words: str) -> Any:
    return json.loads(run("kubectl", "--namespace=flotilla", "get", *words, "--output=json"))


def is_ready(item: Any) -> bool:
    """Whether a pod or a machine is ready."""
    return any(one["type"] == "Ready" and one["status"] == "True" for one in item["status"].get("conditions", []))


def create(*items: object) -> None:
    run("kubectl", "create", "--filename=-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))


class Lab:
    """`binaries` maps each tag of Flotilla's image to its binary."""

    def __init__(self, directory: Path, binaries: dict[str, Path]) -> None:
        assert os.getpid() == 1, "the lab needs namespaces of its own"
        self.directory = directory
        self.kubeconfig = directory / "kubeconfig"
        self.machines: dict[str, Machine] = {}
        os.environ.update(KUBECONFIG=str(self.kubeconfig), KUBECACHEDIR=str(directory / "kubectl"))
        for folder in ["images", "log"]:
            (directory / folder).mkdir()
        self.isolate()
        self.start_api_server()
        self.start_controllers()
        pack_image(directory / "images/sandbox.tar", SANDBOX_IMAGE)
        for tag, binary in binaries.items():
            pack_image(directory / f"images/{tag}.tar", f"{REPOSITORY}:{tag}", binary)
        self.add_machines(3)
        # The size of the table of connections belongs to the host's kernel, and 0 leaves it unchanged.
        self.start(
            f"kube-proxy --kubeconfig={self.kubeconfig} --hostname-override=machine-1 --cluster-cidr={POD_NETWORK}",
            "--conntrack-max-per-core=0 --oom-score-adj=0",
        )
        wait_until("names are resolved", lambda: succeeds("getent", "hosts", "kubernetes.default.svc"))

    def start(self, *parts: str) -> None:
        command = " ".join(parts).split()
        with (self.directory / f"log/{command[0]}.log").open("w") as log:
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def isolate(self) -> None:
        resolver = self.directory / "resolv.conf"
        resolver.write_text(f"nameserver {CONTROL_ADDRESS}\nsearch cluster.local\noptions ndots:5\n")
        run("mount", "--bind", resolver, "/etc/resolv.conf")
        run("mount", "-t", "tmpfs", "lab", "/run")
        for folder in ["/proc/sys/fs", "/proc/sys/kernel", "/proc/sys/vm"]:
            run("mount", "--bind", "-o", "ro", folder, folder)
        ip(
            "link set lo up",
            f"link add {BRIDGE} address 02:00:00:00:00:fe up type bridge",
            f"address add {CONTROL_ADDRESS}/24 dev {BRIDGE}",
            f"route add {SERVICE_NETWORK} dev {BRIDGE}",
        )
        # The control plane routes between the pods of different machines, over the bridge on which they arrive.
        settings = Path("/proc/sys/net")
        (settings / "ipv4/ip_forward").write_text("1")
        for file in [*settings.glob("ipv4/conf/*/send_redirects"), *settings.glob("bridge/bridge-nf-call-iptables")]:
            file.write_text("0")

    def start_api_server(self) -> None:
        key, certificate, tokens = (self.directory / name for name in ["api.key", "api.pem", "tokens.csv"])
        subject = ["-subj", "/CN=kubernetes", "-addext", f"subjectAltName=IP:{CONTROL_ADDRESS}"]
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-keyout", key, "-out", certificate)
        token = secrets.token_hex()
        tokens.write_text(f"{token},admin,admin,system:masters\n")
        server = [f"--server=https://{CONTROL_ADDRESS}:6443", f"--certificate-authority={certificate}"]
        run("kubectl", "config", "set-cluster", "lab", *server)
        run("kubectl", "config", "set-credentials", "admin", f"--token={token}")
        run("kubectl", "config", "set-context", "lab", "--cluster=lab", "--user=admin")
        run("kubectl", "config", "use-context", "lab")
        self.start(f"etcd --data-dir={self.directory}/etcd")
        self.start(
            f"kube-apiserver --etcd-servers={ETCD_URL} --advertise-address={CONTROL_ADDRESS}",
            f"--service-cluster-ip-range={SERVICE_NETWORK} --kubelet-preferred-address-types=InternalIP",
            f"--tls-cert-file={certificate} --tls-private-key-file={key} --token-auth-file={tokens}",
            f"--service-account-key-file={key} --service-account-signing-key-file={key} --service-account-issuer=lab",
        )
        wait_until("the API server is ready", lambda: succeeds("kubectl", "get", "--raw=/readyz"))

    def start_controllers(self) -> None:
        options = f"--kubeconfig={self.kubeconfig} --leader-elect=false --secure-port=0"
        self.start("kube-scheduler", options)
        self.start("kube-controller-manager", options, "--flex-volume-plugin-dir=/run/volume-plugins")
        (self.directory / "Corefile").write_text(COREFILE.format(kubeconfig=self.kubeconfig))
        self.start(f"coredns -conf {self.directory}/Corefile")
        is_default = {"storageclass.kubernetes.io/is-default-class": "true"}
        storage_class = {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": STORAGE_CLASS, "annotations": is_default},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        create(storage_class)

    def add_machines(self, count: int) -> None:
        first = len(self.machines) + 1
        added = [Machine(self.directory, number) for number in range(first, first + count)]
        for machine in added:
            self.machines[machine.name] = machine
            machine.power_on()
        create(*(machine.create_volume(number) for machine in added for number in range(VOLUMES)))
        names = {machine.name for machine in added}
        wait_until("the new machines are ready", lambda: names <= self.ready_machines())

    def ready_machines(self) -> set[str]:
        return {item["metadata"]["name"] for item in get("nodes")["items"] if is_ready(item)}

    def machine_of(self, pod: str) -> Machine:
        return self.machines[get("pod", pod)["spec"]["nodeName"]]
