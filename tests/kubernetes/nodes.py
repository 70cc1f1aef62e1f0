"""The life of the StatefulSet of nodes, from its start to the loss of all volumes."""

from case import KUBECTL, Case
from clients import no_connection_refused
from lab import attempt, get, is_ready, wait_until
from toolchains import CHECKOUT, run

PODS = [f"flotilla-{number}" for number in range(5)]
FIRST_PODS = PODS[:3]
SERVICE = "flotilla.flotilla.svc"


def revision() -> str:
    """It changes with the template of the pods."""
    return str(get("statefulset", "flotilla")["status"]["updateRevision"])


def volume_of(pod: str) -> str:
    return str(get("pvc", f"data-{pod}")["spec"]["volumeName"])


def lose_volumes(pods: list[str]) -> None:
    deleted = {get("pod", pod)["metadata"]["uid"] for pod in pods}
    # While kubectl waits for several pods, it can take a successor for the deleted pod, and then waits forever.
    run(*KUBECTL, "delete", "--wait=false", *(f"pvc/data-{pod}" for pod in pods), *(f"pod/{pod}" for pod in pods))

    def have_started() -> bool:
        current = [pod for pod in get("pods")["items"] if pod["metadata"]["uid"] not in deleted]
        containers = [container for pod in current for container in pod["status"].get("containerStatuses", [])]
        return [container.get("started") for container in containers] == [True] * len(FIRST_PODS)

    wait_until("the new pods run", have_started)


class Nodes(Case):
    admin_pod = PODS[0]

    def run(self) -> None:
        with self.explaining_failures():
            self.start()
            first_revision = revision()
            with self.under_load([f"{pod}.flotilla-nodes.flotilla.svc" for pod in FIRST_PODS], SERVICE):
                self.drain()
                self.cut_power()
                self.replace_volumes()
                self.grow_and_shrink()
                self.replace_machine()
                assert revision() == first_revision, "a step has changed the template of the pods"
                self.roll()
            self.recover()
            self.restore()

    def wait_until_any_may_fail(self, pods: list[str], scheduler_count: int = 3) -> None:
        self.wait_until_healthy(len(pods))

        def is_settled() -> bool:
            machines = self.ask("node", "ls")["machines"]
            return (
                sorted(machine["name"] for machine in machines) == pods
                and all(machine["may_fail"] for machine in machines)
                and len(self.ask("status")["schedulers"]) == scheduler_count
            )

        wait_until(f"the nodes are {pods}, with {scheduler_count} schedulers, and each may fail", is_settled)

    def assert_no_cluster(self) -> None:
        assert attempt(*self.in_pod("--timeout=15s", "put", "too", "early")).returncode != 0, "an empty node serves"
        assert not any(map(is_ready, get("pods")["items"])), "an empty node is ready"

    def start(self) -> None:
        self.report("start")
        self.terminal.copy_manifests(CHECKOUT)
        self.terminal.name_image("new")
        self.terminal.type("Start")
        self.assert_no_cluster()
        self.terminal.type("Start", 1)
        self.terminal.type("Use it")
        # A second `init` changes nothing.
        self.terminal.type("Start", 1)
        assert run(*self.in_pod("get", "greeting")).strip() == "hello"
        strictest = "pod-security.kubernetes.io/enforce=restricted"
        assert "Warning" not in self.terminal.run(f"kubectl label namespace flotilla {strictest}")
        self.wait_until_any_may_fail(FIRST_PODS)

    def leading_pod(self) -> str:
        [leader] = [member for member in self.ask("status")["schedulers"] if member["leads"]]
        return next(pod for pod in PODS if f"{pod}." in str(leader))

    def drain(self) -> None:
        pod = self.leading_pod()
        machine = self.lab.machine_of(pod).name
        with self.step(f"drain the machine of {pod}, which leads the schedulers"):
            with no_connection_refused(SERVICE):
                self.terminal.type("Drain a machine", MACHINE=machine)
            self.load.wait_for_progress()
            for other in set(FIRST_PODS) - {pod}:
                self.assert_budget_protects(other)
            self.terminal.type("Drain a machine", 1, MACHINE=machine)
            self.wait_until_any_may_fail(FIRST_PODS)

    def cut_power(self) -> None:
        pod = self.leading_pod()
        machine = self.lab.machine_of(pod)
        with self.step(f"cut the power of the machine of {pod}, which leads the schedulers, and restore it"):
            machine.power_off()
            self.load.wait_for_progress()
            wait_until("Kubernetes notices the failure", lambda: not is_ready(get("pod", pod)))
            self.load.wait_for_progress()
            machine.power_on()
            self.wait_until_any_may_fail(FIRST_PODS)

    def replace_volumes(self) -> None:
        with self.step("give all nodes new volumes in turn"):
            # Only the readiness of a pod separates it from the next one.
            for pod in FIRST_PODS:
                volume = volume_of(pod)
                self.terminal.type("Replace a volume", POD=pod)
                assert volume_of(pod) != volume, f"{pod} still has its volume"
            self.wait_until_any_may_fail(FIRST_PODS)

    def grow_and_shrink(self) -> None:
        with self.step("grow to five nodes"):
            self.lab.add_machines(2)
            self.terminal.type("Grow")
            self.wait_until_any_may_fail(PODS)
            wait_until("all nodes have data", lambda: all(one["regions"] for one in self.ask("node", "ls")["machines"]))
        with self.step("shrink to three nodes"):
            self.terminal.type("Shrink")
            self.wait_until_any_may_fail(FIRST_PODS)
        with self.step("grow again under the names of the removed nodes, and keep five copies"):
            self.terminal.type("Grow")
            self.terminal.type("Grow", 1)
            self.wait_until_any_may_fail(PODS, scheduler_count=5)
        with self.step("shrink again"):
            run(*self.in_pod("config", "set", "max_replicas=3"))
            self.terminal.type("Shrink")
            self.wait_until_any_may_fail(FIRST_PODS)

    def replace_machine(self) -> None:
        pod = self.leading_pod()
        machine = self.lab.machine_of(pod)
        with self.step(f"lose the machine of {pod}, which leads the schedulers, for good"):
            machine.power_off()
            self.load.wait_for_progress()
            self.terminal.type("Replace a machine", POD=pod, MACHINE=machine.name)
            assert self.lab.machine_of(pod) is not machine
            self.wait_until_any_may_fail(FIRST_PODS)

    def roll(self) -> None:
        with self.step("change a setting"), no_connection_refused(SERVICE):
            self.terminal.edit("node.yaml", r"args: \[node\]", "args: [node, --log-format=json]")
            self.terminal.type("Upgrade")
            assert all("--log-format=json" in pod["spec"]["containers"][0]["args"] for pod in get("pods")["items"])
            self.wait_until_any_may_fail(FIRST_PODS)

    def recover(self) -> None:
        """The load has ended, so the survivor has all writes."""
        self.report("lose two volumes at once, and recover")
        *lost, survivor = FIRST_PODS
        lose_volumes(lost)
        self.terminal.type("Recover from the loss of most nodes", POD=survivor)
        self.wait_until_any_may_fail(FIRST_PODS)
        self.load.check()
        self.report("  no write is lost")

    def restore(self) -> None:
        self.report("lose all volumes, and restore a backup")
        backup = str(self.lab.directory / "backup")
        endpoints = ",".join(f"{pod}.flotilla-nodes.flotilla.svc:2379" for pod in FIRST_PODS)
        self.terminal.run(f"flotilla backup save {backup} -e {endpoints} --token-file token")
        lose_volumes(FIRST_PODS)
        self.assert_no_cluster()
        self.terminal.type("Restore a backup", BACKUP=backup)
        self.wait_until_any_may_fail(FIRST_PODS)
        self.load.check()
        self.report("  no write is lost")
