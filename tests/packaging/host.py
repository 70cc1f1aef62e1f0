"""Hosts without a container engine: a Debian directory in namespaces, and a network between such hosts."""

import os
import re
import shlex
import subprocess

from harness import (
    CHECKOUT,
    Dialogue,
    clean_up,
    documented,
    eventually,
    require,
    run,
    skip_without,
    temporary_directory,
)

BOOT = CHECKOUT / "tests/packaging/boot"
TOOLS = ["systemd", "man-db", "bash-completion", "zsh", "fish"]
NAMESPACES = {"mnt": "--mount", "pid": "--pid", "net": "--net", "uts": "--uts", "ipc": "--ipc"}
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# Root on a host cannot load modules, set the clock or make devices.
CAPABILITIES = (
    "-all,+audit_write,+chown,+dac_override,+fowner,+fsetid,+kill,+setfcap,+setgid,+setpcap,+setuid,+sys_chroot"
)
# As process 1, bash reaps the orphans.
IDLE = ["setpriv", f"--bounding-set={CAPABILITIES}", "bash", "-c", "sleep infinity & wait"]
# systemd mounts file systems for its units. The masked units would set up the machine's kernel, or run at random times.
SYSTEMD = [
    "setpriv",
    f"--bounding-set={CAPABILITIES},+sys_admin",
    "/lib/systemd/systemd",
    *(f"systemd.mask={unit}" for unit in ["systemd-binfmt.service", "systemd-sysctl.service", "timers.target"]),
]


def debian(*packages):
    """The directory of a system with Debian's required packages, apt and `packages`, and nothing else."""
    overlay = "mkdir a b c && mount -t overlay -o lowerdir=a,upperdir=b,workdir=c overlay a"
    probe = f"ip link set lo up && mount -t tmpfs tmpfs /tmp && cd /tmp && {overlay}"
    unshare = ["unshare", *NAMESPACES.values(), "--cgroup", "--fork", "--mount-proc"]
    require("iproute2", "ip", "-Version")
    skip_without("root, namespaces and overlay mounts", *unshare, "sh", "-c", probe)
    return require("Debian, debootstrap and a mirror", CHECKOUT / "scripts/debian-root", *packages)


class Host:
    """A new host with only a loopback interface, and a shell of root on it. `mounts` are SOURCE:TARGET:ro or :rw."""

    def __init__(self, test, root, name="host", mounts=(), systemd=False):
        if systemd:
            skip_without("a writable cgroup2", "findmnt", "--types=cgroup2", "--options=rw")
        self.name = name
        boot = [BOOT, *(["--cgroup"] if systemd else []), root, temporary_directory(), name, *mounts, "--"]
        self._supervisor = subprocess.Popen(
            [*boot, *(SYSTEMD if systemd else IDLE)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._namespaces, self.shell = {}, None
        clean_up(test, self.end)
        pid = self._supervisor.stdout.readline().strip()
        assert pid, f"the host did not start: {self.end()}"
        # The namespaces are entered by these files and not by the pid, which another process may get later.
        self._namespaces = {kind: os.open(f"/proc/{pid}/ns/{kind}", os.O_RDONLY) for kind in NAMESPACES}
        self.shell = Dialogue(self.command("bash", "-o", "pipefail", directory="/root", environment=["HOME=/root"]))
        self.sh('sudo() { "$@"; }')

    def end(self):
        """Ends all processes of the host and discards its files. Returns the complaints of `boot`."""
        if self._supervisor.returncode is not None:
            return ""
        complaints = self._supervisor.communicate()[1]
        if self.shell:
            self.shell.close()
        while self._namespaces:
            os.close(self._namespaces.popitem()[1])
        assert self._supervisor.returncode == 0 or not self.shell, complaints
        return complaints

    def namespace(self, kind):
        return f"/proc/{os.getpid()}/fd/{self._namespaces[kind]}"

    def command(self, *args, user="0:0", directory="/", environment=(), online=False):
        """The command line that runs `args` on the host; if `online`, with the network of this machine."""
        uid, gid = user.split(":")
        kinds = [kind for kind in NAMESPACES if not (online and kind == "net")]
        enter = ["nsenter", *(f"{NAMESPACES[kind]}={self.namespace(kind)}" for kind in kinds)]
        limit = ["setpriv", f"--bounding-set={CAPABILITIES}", f"--reuid={uid}", f"--regid={gid}", "--clear-groups"]
        clean = ["env", "-i", f"--chdir={directory}", f"PATH={PATH}", "FLOTILLA_TIMEOUT=1m", *environment]
        return [*enter, *limit, *clean, *args]

    def copy(self, source, directory, names=(".",)):
        """Copies files of `source` to `directory`, as the host's shell resolves it."""
        directory = self.sh(f"mkdir -p {directory} && realpath {directory}")
        unpack = self.command("tar", "-x", "--no-same-owner", "--no-overwrite-dir", directory=directory)
        pack = ["tar", "-c", "-C", str(source), *map(str, names)]
        run("bash", "-o", "pipefail", "-c", f"{shlex.join(pack)} | {shlex.join(unpack)}")

    def sh(self, command, code=0, expect="", **options):
        """Runs a command, and checks its exit code and that it prints `expect`."""
        text = f"{{ {command}\n}} </dev/null; printf '\\n-- exit code %s\\n' $?"
        printed, ended = self.shell.ask(text, "-- exit code", **options)
        assert int(ended) == code, f"$ {command}\n{printed}\nexit code {ended}, not {code}"
        assert expect in printed, f"$ {command}\n{printed}\ndoes not contain: {expect}"
        return printed

    def type(self, command, shown=""):
        """Runs a command of the manual. Waits as a reader would: until a playground in the
        background is ready, or until a command has the exit code that its comment names."""
        if command.split("#")[0].strip().endswith("&"):
            self.sh(f"log=$(mktemp); >$log 2>&1 {command}")
            return eventually(self.sh, "cat $log", expect="ready in")
        if named := re.search(r"#.*exits with (\d+)", command):
            return eventually(self.sh, command, int(named[1]))
        printed = self.sh(command)
        assert not shown or printed == shown, f"$ {command}\n{printed}\nthe manual shows:\n{shown}"
        return printed

    def follow(self, heading, page="docs/use/installing.md"):
        for command, shown in documented(page, heading):
            self.type(command, shown)

    def fetch(self, address, path):
        """The body of the answer to a GET."""
        connect = f"exec 3<>/dev/tcp/{address.replace(':', '/')}"
        request = rf"GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n"
        response = self.sh(f"({connect} && printf '{request}' >&3 && cat <&3)", expect=" 200 OK")
        return response.partition("\n\n")[2]

    def try_playground(self):
        self.sh(
            "flotilla playground --ephemeral --stores 3 --exec 'flotilla put k stored && flotilla get k'",
            expect="\nstored",
        )

    def assert_no_processes(self):
        self.sh("! grep -qsx flotilla /proc/[0-9]*/comm")


class Network:
    """A bridge in a network namespace of its own. Connected hosts find each other's names in /etc/hosts."""

    def __init__(self, test):
        self.switch, self.numbers = Host(test, debian(), "switch"), {}
        skip_without(
            "bridges and veth pairs", "unshare", "--net", "sh", "-c", "ip link add type bridge && ip link add type veth"
        )
        self._ip(self.switch, "link add bridge0 up type bridge")

    def connect(self, host):
        """Gives the host the lowest free address, as Docker does."""
        number = self.numbers[host] = min(set(range(2, 255)) - set(self.numbers.values()))
        pair = f"type veth peer name eth0 netns {host.namespace('net')}"
        self._ip(self.switch, f"link add port{number} up master bridge0 {pair}")
        self._ip(host, f"address add {self.address(host)}/24 dev eth0", "link set eth0 up")
        self._publish_names()

    def address(self, host):
        return f"10.0.0.{self.numbers[host]}"

    def disconnect(self, host):
        self._ip(self.switch, f"link delete port{self.numbers.pop(host)}")
        host.sh("echo 127.0.0.1 localhost >/etc/hosts")
        self._publish_names()

    def _publish_names(self):
        names = "".join(f"{self.address(host)} {host.name}\n" for host in self.numbers)
        for host in self.numbers:
            host.sh(f"echo '{names}127.0.0.1 localhost' >/etc/hosts.new && mv /etc/hosts.new /etc/hosts")

    @staticmethod
    def _ip(host, *commands):
        run("nsenter", f"--net={host.namespace('net')}", "ip", "-batch", "-", input="\n".join(commands))
