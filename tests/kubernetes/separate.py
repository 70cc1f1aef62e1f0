"""Separate schedulers, stores and gateways go from the previous release to this one and back, and are then repaired."""

from case import KUBECTL, Case
from clients import no_connection_refused
from lab import get, is_ready, wait_until
from programs import REPOSITORY
from releases import Release
from toolchains import CHECKOUT, run

POD_COUNT = 8
SCHEDULERS = [f"flotilla-scheduler-{number}" for number in range(3)]
GATEWAYS = ["flotilla-gateway-0", "flotilla-gateway-1"]
SERVICE = "flotilla-etcd.flotilla.svc.cluster.local"


def has_crashed(pod: str) -> bool:
    pods = [one for one in get("pods")["items"] if one["metadata"]["name"] == pod and not is_ready(one)]
    return any(container["restartCount"] for one in pods for container in one["status"].get("containerStatuses", []))


class Separate(Case):
    admin_pod = "flotilla-store-0"

    def run(self, release: Release) -> None:
        with self.explaining_failures():
            self.start(release)
            with self.under_load([f"{pod}.flotilla-scheduler.flotilla.svc" for pod in SCHEDULERS], SERVICE):
                self.terminal.copy_manifests(CHECKOUT)
                with self.step("upgrade to the manifests and the binary of this checkout"):
                    self.roll("new")
                with self.step(f"go back to the binary of {release.name}"):
                    self.roll("old")
                with self.step("upgrade again, and finish the upgrade"):
                    with no_connection_refused(SERVICE):
                        self.roll("new")
                    run(*self.in_pod("upgrade", "finish", "--yes"))
                self.replace_volumes()
                self.repair_crashing_pods()

    def start(self, release: Release) -> None:
        self.report(f"start the manifests and the binary of {release.name}")
        self.terminal.copy_manifests(release.unpack(self.lab.directory))
        self.terminal.name_image("old")
        self.terminal.type("Start separate servers")
        self.wait_until_healthy(POD_COUNT)
        self.terminal.type("Use separate servers")

    def roll(self, tag: str) -> None:
        self.terminal.name_image(tag)
        self.terminal.type("Upgrade separate servers")
        assert {pod["spec"]["containers"][0]["image"] for pod in get("pods")["items"]} == {f"{REPOSITORY}:{tag}"}
        self.wait_until_healthy(POD_COUNT)

    def replace_volumes(self) -> None:
        with self.step("give all stores new volumes in turn"):
            for number in range(3):
                self.terminal.type("Replace a volume", POD=f"flotilla-store-{number}")
            self.wait_until_healthy(POD_COUNT)
        with self.step("give a scheduler a new volume, and restart the others with FLOTILLA_JOIN"):
            self.terminal.type("Replace a scheduler's volume", POD=SCHEDULERS[2])
            self.terminal.type("Replace a volume", POD=SCHEDULERS[2])
            self.roll("new")
            assert sorted(member["name"] for member in self.ask("status")["schedulers"]) == SCHEDULERS

    def repair_crashing_pods(self) -> None:
        with self.step("let both gateways crash, and correct their manifest"):
            self.terminal.edit("gateway.yaml", r"args: \[etcd\]", "args: [etcd, --no-such-setting]")
            self.terminal.run("kubectl apply -k packaging/kubernetes")
            run(*KUBECTL, "delete", "pods", *GATEWAYS)
            wait_until("both gateways crash", lambda: all(map(has_crashed, GATEWAYS)))
            self.terminal.edit("gateway.yaml", ", --no-such-setting", "")
            self.roll("new")
