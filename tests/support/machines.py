"""A lab of machines on one Linux host, with a round-trip time between any two and a power switch for each.

    with running_lab(["server", "client"], directory) as lab:
        server, client = lab.machines
        lab.set_round_trip(milliseconds=10)
        server.start("web", ["python3", "-m", "http.server"])
        client.run(["curl", "--retry", "5", "--retry-connrefused", f"{server.address}:8000"])
        lab.power_off(server)

A machine is a network namespace whose only link leads to tests/support/switch.cc. The caller stays outside, so only
programs on a machine reach these addresses. The namespaces have no names, and a program is killed when the thread that
started it ends. So even a killed caller leaves only files behind.

The machines share the processors, the clock and the file system: a power-off loses no unsynced data.
"""

import ctypes
import fcntl
import os
import shutil
import signal
import struct
import subprocess
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Condition, Thread

import toolchains

# RFC 5737 reserves this network for documentation, so no real host has one of its addresses.
NETWORK = "192.0.2"
DEVICE = "lab0"
WAIT_SECONDS_MAX = 60
LOG_CHARACTERS_SHOWN = 1500

# These constants are from the headers of Linux.
CLONE_NEWNET = 0x40000000
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000


class LabError(Exception):
    """The lab or one of its programs has failed. The text names the cause."""


def check_host() -> None:
    """Raises `LabError` if this host cannot run a lab."""
    if os.geteuid() != 0:
        raise LabError("the machines are network namespaces, and creating them needs root")
    for tool in ["ip", "nsenter", "setpriv", "c++"]:
        if not shutil.which(tool):
            raise LabError(f"the machines need the program {tool}, which is not installed")


class Program:
    """A process whose stdout is collected line by line. Its stderr goes to a log."""

    def __init__(self, command: Sequence[str | Path], log: Path, descriptors: Sequence[int] = ()) -> None:
        self.log = log
        self.has_ended = False
        self._lines: list[str] = []
        self._lines_read = 0
        self._changed = Condition()
        with log.open("w") as errors:
            self.process = subprocess.Popen(
                ["setpriv", "--pdeathsig=KILL", *command],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                # The caller's other variables may name proxies, or hold the settings of another cluster.
                env={name: os.environ[name] for name in ["PATH", "LD_LIBRARY_PATH"] if name in os.environ},
                pass_fds=descriptors,
                start_new_session=True,
                errors="replace",
            )
        Thread(target=self._collect_lines, daemon=True).start()

    def _collect_lines(self) -> None:
        assert self.process.stdout
        with self.process.stdout as output:
            for line in output:
                with self._changed:
                    self._lines.append(line)
                    self._changed.notify_all()
        with self._changed:
            self.has_ended = True
            self._changed.notify_all()

    def error(self, what: str) -> LabError:
        """Returns an error that quotes the end of the log."""
        end_of_log = self.log.read_text(errors="replace")[-LOG_CHARACTERS_SHOWN:]
        return LabError(f"{self.log.stem} {what}\n{end_of_log}".rstrip())

    def send(self, line: str) -> None:
        try:
            print(line, file=self.process.stdin, flush=True)
        except BrokenPipeError:
            raise self.error("has ended") from None

    def has_line(self, within_seconds: float) -> bool:
        """Waits for an unread line, and tells whether there is one."""
        with self._changed:
            self._changed.wait_for(lambda: self.has_ended or len(self._lines) > self._lines_read, within_seconds)
            return len(self._lines) > self._lines_read

    def read_line(self) -> str:
        if not self.has_line(WAIT_SECONDS_MAX):
            raise self.error("has ended" if self.has_ended else f"has printed nothing for {WAIT_SECONDS_MAX} s")
        self._lines_read += 1
        return self._lines[self._lines_read - 1].rstrip("\n")

    def ask(self, line: str) -> str:
        self.send(line)
        return self.read_line()

    def output(self) -> str:
        """Waits for the program to succeed, and returns all that it has printed."""
        with self._changed:
            if not self._changed.wait_for(lambda: self.has_ended, WAIT_SECONDS_MAX):
                raise self.error(f"did not end within {WAIT_SECONDS_MAX} s")
        if code := self.process.wait():
            raise self.error(f"ended with exit code {code}")
        return "".join(self._lines)

    def kill(self) -> None:
        """Kills the process and its children."""
        if self.process.returncode is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
        assert self.process.stdin
        with suppress(BrokenPipeError):
            self.process.stdin.close()


class Machine:
    def __init__(self, name: str, address: str, logs: Path, cleanup: ExitStack) -> None:
        self.name = name
        self.address = address
        self._logs = logs
        self._programs: list[Program] = []
        # A network namespace is a property of a thread, so a temporary thread leaves the caller where it is.
        with ThreadPoolExecutor(1) as thread:
            thread.submit(self._create_namespace, cleanup).result()
        cleanup.callback(self.kill_programs)
        self._configure_link()

    def _create_namespace(self, cleanup: ExitStack) -> None:
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
            raise LabError(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
        self._namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        cleanup.callback(os.close, self._namespace)
        self.device = os.open("/dev/net/tun", os.O_RDWR)
        cleanup.callback(os.close, self.device)
        fcntl.ioctl(self.device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))

    def _configure_link(self) -> None:
        """TCP gets large windows and no pacing, so that a message of some megabytes needs no extra round trip."""
        buffer_bytes = 8 << 20
        steps = [
            "ip link set lo up",
            f"ip link set {DEVICE} up mtu 30000 txqueuelen 8192",
            f"ip address add {self.address} dev {DEVICE}",
            f"ip route add {NETWORK}.0/24 dev {DEVICE} congctl reno initcwnd 256 initrwnd 256",
            "echo 0 > /proc/sys/net/ipv4/tcp_slow_start_after_idle",
            f"echo 4096 {buffer_bytes} {buffer_bytes} > /proc/sys/net/ipv4/tcp_rmem",
            f"echo 4096 {buffer_bytes} {buffer_bytes} > /proc/sys/net/ipv4/tcp_wmem",
        ]
        self.run(["sh", "-c", " && ".join(steps)])

    def start(self, name: str, command: Sequence[str | Path]) -> Program:
        """Starts a program on this machine. Its log and its errors carry the name."""
        enter = ["nsenter", f"--net=/proc/{os.getpid()}/fd/{self._namespace}"]
        program = Program([*enter, *command], self._logs / f"{name}@{self.name}.log")
        self._programs.append(program)
        return program

    @contextmanager
    def running(self, name: str, command: Sequence[str | Path]) -> Iterator[Program]:
        """Starts a program, and kills it at the end of the block."""
        program = self.start(name, command)
        try:
            yield program
        finally:
            program.kill()

    def run(self, command: Sequence[str | Path]) -> str:
        """Runs a program that must succeed, and returns its output."""
        with self.running(Path(command[0]).name, command) as program:
            return program.output()

    def kill_programs(self) -> None:
        while self._programs:
            self._programs.pop().kill()


class Lab:
    def __init__(self, machines: Sequence[Machine], switch: Program) -> None:
        self.machines = machines
        self._switch = switch

    def set_round_trip(self, milliseconds: float) -> None:
        one_way_microseconds = round(milliseconds * 1000 / 2)
        self._switch.ask(f"delay {one_way_microseconds}")

    def power_off(self, machine: Machine) -> float:
        """Ends a machine without closing its connections. Returns the `time.monotonic` at which it fell silent."""
        self._switch.ask(f"disconnect {self.machines.index(machine)}")
        moment = time.monotonic()
        machine.kill_programs()
        return moment

    def power_on(self, machine: Machine) -> None:
        """Connects a machine again. The caller restarts its programs."""
        self._switch.ask(f"connect {self.machines.index(machine)}")


def compile_switch() -> Path:
    source = Path(__file__).resolve().with_name("switch.cc")
    return toolchains.cached(source, lambda binary: toolchains.run("c++", "-std=c++23", "-O2", source, "-o", binary))


@contextmanager
def running_lab(names: Sequence[str], logs: Path) -> Iterator[Lab]:
    """Creates a machine for each name. The round-trip time is zero at first."""
    check_host()
    with ExitStack() as cleanup:
        machines = [Machine(name, f"{NETWORK}.{host}", logs, cleanup) for host, name in enumerate(names, start=1)]
        devices = [machine.device for machine in machines]
        # With a high priority, the delay stays exact while the machines keep the processors busy.
        switch = Program(["nice", "-n", "-10", compile_switch(), *map(str, devices)], logs / "switch.log", devices)
        cleanup.callback(switch.kill)
        yield Lab(machines, switch)
