"""The commands of docs/operate/separate-servers.md, typed into a host with Kubernetes' API server and controllers.

No node exists, so the pods are created and validated, but never started. KUBERNETES_BIN names a directory with etcd,
kube-apiserver, kube-controller-manager and kubectl; without it, micromamba installs them from conda-forge into CACHE.
"""

import json
from unittest import TestCase

from harness import CHECKOUT, documented, eventually, packages
from host import Host, debian
from toolchains import kubernetes_programs

CONTROL_PLANE = """
flotilla cert create /api && echo secret,admin,admin,system:masters >/api/tokens
etcd --data-dir /api/etcd &>/api/etcd.log &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 127.0.0.1 \\
    --endpoint-reconciler-type none --tls-cert-file /api/store.pem --tls-private-key-file /api/store.key \\
    --token-auth-file /api/tokens --service-account-issuer test --service-account-key-file /api/admin.pem \\
    --service-account-signing-key-file /api/admin.key &>/api/server.log &
kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority /api/ca.pem
kubectl config set-credentials admin --token secret
kubectl config set-context test --cluster test --user admin && kubectl config use-context test
"""
CONTROLLERS = "kube-controller-manager --kubeconfig ~/.kube/config --leader-elect=false --secure-port 0 &>/api/log &"


class ApiServer(TestCase):
    def get(self, kind):
        items = json.loads(self.host.sh(f"kubectl -n flotilla get {kind} -o json"))["items"]
        return {item["metadata"]["name"]: item for item in items}

    def check_objects(self):
        roles = ["flotilla-scheduler", "flotilla-store"]
        pods = self.get("pods")
        with_data = [f"{role}-{ordinal}" for role in roles for ordinal in range(3)]
        self.assertEqual(list(pods), ["flotilla-gateway-0", "flotilla-gateway-1", *with_data])
        for name in with_data:
            self.assertEqual(pods[name]["spec"]["topologySpreadConstraints"][0]["minDomains"], 3)
        self.assertEqual(list(self.get("pvc")), [f"data-{name}" for name in with_data])
        secrets = self.get("secrets")
        version = self.host.sh("flotilla --version").split()[1]
        for pod in pods.values():
            self.assertEqual(pod["spec"]["containers"][0]["image"], f"registry.example/flotilla:{version}")
            [secret] = [volume["secret"] for volume in pod["spec"]["volumes"] if "secret" in volume]
            self.assertEqual(secret["defaultMode"], 0o440)
            self.assertLessEqual({item["key"] for item in secret["items"]}, set(secrets[secret["secretName"]]["data"]))
        budgets = {name: budget["status"] for name, budget in self.get("pdb").items()}
        counts = {name: (status["expectedPods"], status["desiredHealthy"]) for name, status in budgets.items()}
        self.assertEqual(counts, {"flotilla-gateway": (2, 1), **dict.fromkeys(roles, (3, 2))})

    def report_ready(self, ordinal):
        """Reports what a kubelet would for a store that has long been ready."""
        condition = {"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"}
        patch = json.dumps({"status": {"phase": "Running", "conditions": [condition]}})
        self.host.sh(f"kubectl -n flotilla patch pod flotilla-store-{ordinal} --subresource status -p '{patch}'")

    def check_updated(self, count):
        stores = [pod for name, pod in self.get("pods").items() if "store" in name]
        is_new = [pod["spec"]["containers"][0]["image"].endswith(":NEW") for pod in stores]
        self.assertEqual(is_new, [ordinal < count for ordinal in range(3)])

    def update_while_a_store_is_down(self):
        self.report_ready(1)
        self.report_ready(2)
        self.host.sh("kubectl -n flotilla set image statefulset/flotilla-store store=flotilla:NEW")
        self.host.sh("packaging/kubernetes/roll flotilla-store &>/api/roll.log &")
        eventually(self.host.sh, "cat /api/roll.log", expect="disruption budget")
        for ordinal in range(3):
            eventually(self.check_updated, ordinal + 1)
            self.report_ready(ordinal)
        eventually(self.host.sh, "cat /api/roll.log", expect="is up to date")

    def test_the_manifests_are_accepted_and_yield_pods(self):
        host = self.host = Host(self, debian(), mounts=[f"{kubernetes_programs()}:/usr/local/sbin:ro"])
        host.copy(packages(), "/usr/local/bin", ["flotilla"])
        host.copy(CHECKOUT, ".", ["packaging"])
        host.sh(CONTROL_PLANE)
        eventually(host.sh, "kubectl get --raw /readyz || ! tail /api/server.log")
        print(host.sh("kubectl version"))
        host.sh(CONTROLLERS)
        # Pods that are less confined than the strictest standard asks are refused.
        namespace, *steps = documented("docs/operate/separate-servers.md", "Start separate servers")
        host.type(*namespace)
        host.sh("kubectl label namespace flotilla pod-security.kubernetes.io/{enforce,warn}=restricted")
        for command, _ in steps:
            if " wait " not in command:
                self.assertNotIn("Warning", host.type(command))
        eventually(self.check_objects)
        self.update_while_a_store_is_down()

        host.sh("sed -i s/minReadySeconds/minReadySecs/ packaging/kubernetes/store.yaml")
        host.sh("kubectl apply -k packaging/kubernetes", code=1, expect="minReadySecs")
