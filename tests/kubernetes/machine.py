"""A machine of the lab: namespaces with containerd and a kubelet, and a disk that outlives a power-off.

Machine N has the address 10.1.0.N on the lab's bridge, and its pods have 10.2.N.0/24.
"""

import json
import os
import signal
import subprocess
from pathlib import Path

import cgroups
from programs import CNI_PLUGINS, SANDBOX_IMAGE
from toolchains import run

BRIDGE = "lab"
CONTROL_ADDRESS = "10.1.0.254"
POD_NETWORK = "10.2.0.0/16"
SERVICE_NETWORK = "10.3.0.0/16"
# There is no default route, so this network is all that a machine or a pod can address.
LAB_NETWORK = "10.0.0.0/14"
STORAGE_CLASS = "local"
# A volume serves one claim, and is not used again.
VOLUMES = 10

CONTAINERD = """
version = 2
# These plugins would create a directory in /opt, and load a module into the kernel.
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]

[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{sandbox}"
disable_apparmor = true
restrict_oom_score_adj = true

[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{plugins}"
conf_dir = "{home}/cni"
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
    "clusterDomain": "cluster.local",
    "clusterDNS": [CONTROL_ADDRESS],
    "resolvConf": "",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "volumePluginDir": "/run/volume-plugins",
    # The host may have swap and a disk that is nearly full, and may forbid protection from the OOM killer.
    "failSwapOn": False,
    "evictionHard": {"nodefs.available": "100Mi"},
    "imageGCHighThresholdPercent": 100,
    "oomScoreAdj": 0,
}


def ip(*commands: str, namespace: str = "") -> None:
    options = ["-netns", namespace] if namespace else []
    run("ip", *options, "-batch", "-", input="\n".join(commands))


class Machine:
    def __init__(self, lab: Path, number: int) -> None:
        self.number = number
        self.name = f"machine-{number}"
        self.address = f"10.1.0.{number}"
        self.pod_network = f"10.2.{number}.0/24"
        self.home = lab / self.name
        self.process: subprocess.Popen[bytes] | None = None
        for folder in ["cni", "lib", "log"]:
            (self.home / folder).mkdir(parents=True)
        addresses = {"type": "host-local", "subnet": self.pod_network, "routes": [{"dst": LAB_NETWORK}]}
        network = {"cniVersion": "1.0.0", "name": "pods", "type": "bridge", "isGateway": True, "ipam": addresses}
        (self.home / "cni/pods.conf").write_text(json.dumps(network))
        (self.home / "kubelet.json").write_text(json.dumps(KUBELET))
        settings = CONTAINERD.format(sandbox=SANDBOX_IMAGE, plugins=CNI_PLUGINS, home=self.home)
        (self.home / "containerd.toml").write_text(settings)

    def create_volume(self, number: int) -> dict[str, object]:
        """Makes a directory, and returns its PersistentVolume."""
        path = self.home / f"volume-{number}"
        path.mkdir()
        is_here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [self.name]}
        return {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": f"{self.name}-{number}"},
            "spec": {
                "storageClassName": STORAGE_CLASS,
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "10Gi"},
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [is_here]}]}},
            },
        }

    def power_on(self) -> None:
        hardware_address = f"02:00:00:00:00:{self.number:02x}"
        ip(
            f"netns add {self.name}",
            f"link add {self.name} up master {BRIDGE} type veth peer eth0 address {hardware_address} netns {self.name}",
            f"route replace {self.pod_network} via {self.address}",
        )
        ip(
            "link set lo up",
            "link set eth0 up",
            f"address add {self.address}/24 dev eth0",
            f"route add {LAB_NETWORK} via {CONTROL_ADDRESS}",
            namespace=self.name,
        )
        command = [
            *cgroups.entering(cgroups.create(self.name)),
            *["nsenter", f"--net=/run/netns/{self.name}"],
            *["unshare", "--cgroup", "--ipc", "--uts", "--pid", "--mount-proc", "--kill-child"],
            *[str(Path(__file__).with_name("boot")), str(self.home), self.address, *cgroups.own_groups()],
        ]
        with (self.home / "log/boot.log").open("a") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def power_off(self) -> None:
        """The link goes first, so that no other machine is told that a connection has ended."""
        assert self.process, f"{self.name} is off"
        ip(f"link delete {self.name}", f"netns delete {self.name}")
        # The kernel ends all processes of a namespace with its first one.
        os.kill(int(run("pgrep", "--parent", str(self.process.pid))), signal.SIGKILL)
        self.process.wait()
        self.process = None
