"""Runs the pods of packaging/kubernetes on hosts of namespaces, as a kubelet and the cluster's DNS would.

It takes the commands, variables, users, volumes and probes from the manifests, and knows only the fields that they use.
It restarts nothing and sets no limits.
"""

import os
import re
import shutil
import subprocess

from compose import LOG_LINES_SHOWN
from dockerfile import OFFLINE_DEBIAN, Container, Image
from harness import CHECKOUT, COMMAND_SECONDS_MAX, attempt, prebuilt_context, temporary_directory, yaml_documents
from host import Network, debian


def manifest(name):
    return yaml_documents((CHECKOUT / "packaging/kubernetes" / name).read_text())


class Pod:
    """A pod of a StatefulSet. Its volumes outlive its host."""

    def __init__(self, cluster, stateful_set, ordinal):
        self.cluster, self.spec = cluster, stateful_set["spec"]["template"]["spec"]
        [self.container] = self.spec["containers"]
        self.name = f"{stateful_set['metadata']['name']}-{ordinal}"
        self.dns_name = f"{self.name}.{stateful_set['spec']['serviceName']}.{cluster.namespace}.svc"
        self.log = cluster.log_directory / self.name
        claims = stateful_set["spec"].get("volumeClaimTemplates", [])
        self.volumes = {claim["metadata"]["name"]: self._directory(0o2775) for claim in claims}
        self.volumes.update({volume["name"]: self._secret(**volume["secret"]) for volume in self.spec["volumes"]})

    def _own(self, path, mode):
        os.chown(path, 0, self.spec["securityContext"]["fsGroup"])
        path.chmod(mode)
        return path

    def _directory(self, mode):
        return self._own(temporary_directory(), mode)

    def _secret(self, secretName, defaultMode, items):
        directory = self._directory(0o755)
        for item in items:
            self._own(shutil.copy(self.cluster.secrets[secretName][item["key"]], directory / item["path"]), defaultMode)
        return directory

    def _expand(self, text):
        return re.sub(r"\$\((\w+)\)", lambda match: self.environment.get(match[1], match[0]), text)

    def create(self, node):
        fields = {"metadata.name": self.name, "metadata.namespace": self.cluster.namespace, "spec.nodeName": node}
        self.environment = {}
        for variable in self.container["env"]:
            field = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            self.environment[variable["name"]] = fields[field] if field else self._expand(variable["value"])
        mounts = [
            f"{self.volumes[mount['name']]}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}"
            for mount in self.container["volumeMounts"]
        ]
        host = self.host = Container(self.cluster.image, name=self.dns_name, mounts=mounts)
        host.user = "{runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        if self.container["securityContext"]["readOnlyRootFilesystem"]:
            host.sh("chmod a-w /tmp /var/tmp /run/lock /home/*")
        self.cluster.network.connect(host)
        self.address = self.cluster.network.address(host)
        command = self.exec(*host.entrypoint, *map(self._expand, self.container["args"]))
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.cluster.test.addCleanup(self.process.wait)
        self.cluster.test.addCleanup(host.end)

    def delete(self):
        """Sends SIGTERM, and returns the exit code."""
        self.host.sh("kill $(grep -lsx flotilla /proc/[0-9]*/comm | cut -d/ -f3)")
        code = self.process.wait(COMMAND_SECONDS_MAX)
        self.cluster.network.disconnect(self.host)
        self.host.end()
        return code

    def exec(self, *args):
        return self.host.exec(*args, environment=[f"{name}={value}" for name, value in self.environment.items()])

    def passes(self, kind):
        """Whether the probe `startup`, `liveness` or `readiness` succeeds."""
        if self.process.poll() is not None:
            raise RuntimeError(f"{self.name} has ended")
        probe = self.container[f"{kind}Probe"]
        [port] = [port for port in self.container["ports"] if port["name"] == probe["httpGet"]["port"]]
        script = (
            f"exec 3<>/dev/tcp/{self.address}/{port['containerPort']} && "
            f"printf 'GET {probe['httpGet']['path']} HTTP/1.1\\r\\nHost: pod\\r\\n\\r\\n' >&3 && "
            f'read -r -t {probe.get("timeoutSeconds", 1)} _ status _ <&3 && [ "$status" = 200 ]'
        )
        command = self.exec("bash", "-c", script)
        return attempt(*command).returncode == 0


class Cluster:
    """`secrets` maps the name of each secret to the files of its keys."""

    def __init__(self, test, secrets):
        debian()
        [kustomization] = manifest("kustomization.yaml")
        objects = [one for name in kustomization["resources"] for one in manifest(name)]
        self.test, self.secrets, self.namespace = test, secrets, kustomization["namespace"]
        self.image = Image(test, prebuilt_context(), {"BASE_IMAGE": OFFLINE_DEBIAN}, "prebuilt")
        self.network, self.log_directory, self.pods = Network(test), temporary_directory(), {}
        services = {one["metadata"]["name"]: one["spec"] for one in objects if one["kind"] == "Service"}
        for stateful_set in (one for one in objects if one["kind"] == "StatefulSet"):
            spec = stateful_set["spec"]
            service = services[spec["serviceName"]]
            # Pods start here without waiting for each other, and have their names at once. Kubernetes needs these for that.
            assert spec["podManagementPolicy"] == "Parallel"
            assert service["clusterIP"] == "None" and service["publishNotReadyAddresses"]
            assert service["selector"].items() <= spec["template"]["metadata"]["labels"].items()
            for ordinal in range(spec["replicas"]):
                pod = Pod(self, stateful_set, ordinal)
                self.pods[pod.name] = pod

    def logs(self):
        return attempt("tail", f"-n{LOG_LINES_SHOWN}", *sorted(self.log_directory.iterdir())).stdout
