"""Two ways to run compose.yaml, with the same methods: in Docker, and on hosts of namespaces."""

import contextlib
import json
import os
import re
import shlex
import subprocess
import uuid

from dockerfile import OFFLINE_DEBIAN, Container, Image
from harness import (
    CHECKOUT,
    COMMAND_SECONDS_MAX,
    attempt,
    base_image,
    clean_up,
    eventually,
    prebuilt_context,
    require,
    run,
    temporary_directory,
    yaml_documents,
)
from host import Host, Network, debian
from published_port import PublishedPort

LOG_LINES_SHOWN = 15


class DockerCompose:
    def __init__(self, test):
        image = base_image()
        program = ["docker", "compose"]
        if attempt(*program, "version").returncode != 0:
            program = [require("Docker Compose", "sh", "-c", "command -v docker-compose")]
        directory = prebuilt_context()
        project = f"flotilla-test-{uuid.uuid4().hex[:8]}"
        self.network = f"{project}_default"
        environment = {
            **os.environ,
            "FLOTILLA_STAGE": "prebuilt",
            "FLOTILLA_BASE_IMAGE": image,
            "FLOTILLA_PAGE_PORT": "0",
            "FLOTILLA_ETCD_PORT": "0",
            "COMPOSE_HTTP_TIMEOUT": "600",
        }
        self.compose = lambda *args: run(*program, "-p", project, *args, cwd=directory, env=environment)
        # The names of absent containers are not looked up outside the test.
        services = {name: {"dns": "127.0.0.1"} for name in self.compose("config", "--services").split()}
        (directory / "compose.override.yaml").write_text(json.dumps({"services": services}))
        self.services = list(services)
        clean_up(test, lambda: self.compose("down", "--timeout=0", "--volumes", "--rmi=local"))

    def up(self):
        self.compose("up", "-d")
        self.ids = {service: self.compose("ps", "-q", service) for service in self.services}

    def down(self):
        self.compose("down", "--timeout=0")

    def exec(self, service, *args):
        """The command line that runs `args` in the container of a service."""
        return ["docker", "exec", "--interactive", self.ids[service], *args]

    def stop(self, services):
        """Sends SIGTERM, and returns the exit codes."""
        ids = [self.ids[service] for service in services]
        run("docker", "stop", "-t", "60", *ids)
        return [int(code) for code in run("docker", "wait", *ids).split()]

    def start(self, service):
        run("docker", "start", self.ids[service])

    def disconnect(self, service):
        run("docker", "network", "disconnect", self.network, self.ids[service])

    def connect(self, service):
        run("docker", "network", "connect", "--alias", service, self.network, self.ids[service])

    @contextlib.contextmanager
    def published(self, service, port):
        """Yields the address of a published port, and the prefix of a command that runs on the engine's host."""
        yield self.compose("port", service, str(port)), []

    def logs(self):
        return self.compose("logs", "--no-color", f"--tail={LOG_LINES_SHOWN}")


class NamespaceCompose:
    """Takes the commands, variables, volumes, health checks and dependencies from compose.yaml. It restarts nothing."""

    def __init__(self, test):
        self.test = test
        debian()
        # `$$` is how the file writes a dollar sign that Compose does not expand.
        [file] = yaml_documents((CHECKOUT / "compose.yaml").read_text().replace("$$", "$"))
        self.services, self.hosts, self.processes = file["services"], {}, {}
        self.volumes = {name: temporary_directory() for name in file["volumes"]}
        self.image = Image(test, prebuilt_context(), {"BASE_IMAGE": OFFLINE_DEBIAN}, "prebuilt")
        self.log_directory = temporary_directory()
        test.addCleanup(self.down)

    def up(self):
        self.network = Network(self.test)
        for name, service in self.services.items():
            volumes = [volume.split(":") for volume in service.get("volumes", [])]
            mounts = [f"{self.volumes[volume]}:{target}:rw" for volume, target in volumes]
            self.hosts[name] = Container(self.image, name=name, mounts=mounts)
        for name, service in self.services.items():
            dependencies = service.get("depends_on", [])
            for other in dependencies:
                assert other in self.processes, f"{name} stands before {other}, on which it depends"
                if isinstance(dependencies, dict) and dependencies[other]["condition"] == "service_healthy":
                    self.wait_until_healthy(other)
            self.start(name)
        for name, service in self.services.items():
            if "healthcheck" in service:
                self.wait_until_healthy(name)

    def wait_until_healthy(self, name):
        kind, *command = self.services[name]["healthcheck"]["test"]
        assert kind == "CMD", kind

        def check():
            if self.processes[name].poll() is not None:
                raise RuntimeError(f"{name} has ended")
            run(*self.exec(name, *command))

        eventually(check)

    def down(self):
        for host in self.hosts.values():
            host.end()
        while self.processes:
            self.processes.popitem()[1].wait()

    def exec(self, service, *args):
        environment = [f"{name}={value}" for name, value in self.services[service].get("environment", {}).items()]
        return self.hosts[service].exec(*args, environment=environment)

    def stop(self, services):
        for service in services:
            self.hosts[service].sh("kill $(cat /tmp/service.pid)")
        codes = [self.processes[service].wait(COMMAND_SECONDS_MAX) for service in services]
        for service in services:
            self.disconnect(service)
        return codes

    def start(self, service):
        self.connect(service)
        settings = self.services[service]
        command = [
            *settings.get("entrypoint", self.hosts[service].entrypoint),
            *shlex.split(settings.get("command", "")),
        ]
        command = self.exec(service, "sh", "-c", 'echo $$ >/tmp/service.pid && exec "$@"', "-", *command)
        with (self.log_directory / service).open("a") as log:
            self.processes[service] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def disconnect(self, service):
        self.network.disconnect(self.hosts[service])

    def connect(self, service):
        self.network.connect(self.hosts[service])

    @contextlib.contextmanager
    def published(self, service, port):
        """The engine's host has only a loopback interface here, so it reaches nothing but this port."""
        [mapping] = self.services[service]["ports"]
        outer_port = int(re.fullmatch(rf"127\.0\.0\.1:\$\{{\w+:-(\d+)\}}:{port}", mapping)[1])
        outside = Host(self.test, debian(), "outside")
        target = (self.network.address(self.hosts[service]), port)
        with contextlib.closing(PublishedPort(outside, outer_port, self.hosts["client"], target)):
            yield f"127.0.0.1:{outer_port}", ["nsenter", f"--net={outside.namespace('net')}"]

    def logs(self):
        return attempt("tail", f"-n{LOG_LINES_SHOWN}", *sorted(self.log_directory.iterdir())).stdout
