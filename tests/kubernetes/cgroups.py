"""The control groups of the lab. They lie below those of the caller, so the caller's limits hold for the lab too."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from polling import wait_until
from toolchains import skip_without

CONTROLLERS = {"blkio", "cpu", "cpuacct", "cpuset", "devices", "freezer", "memory", "pids"}
# On a busy host, the lab gets as much processor time as four processes. By default it would get that of one.
CPU_SHARES = 4 * 1024
REMOVAL_SECONDS_MAX = 60


def own_groups() -> dict[str, Path]:
    """The groups of this process, by the controllers of their hierarchy, such as `cpu,cpuacct`."""
    groups = {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if CONTROLLERS & set(controllers.split(",")):
            groups[controllers] = Path("/sys/fs/cgroup", controllers, path.lstrip("/"))
    skip_without("cgroups of version 1", CONTROLLERS <= set(",".join(groups).split(",")))
    return groups


def create(name: str) -> list[Path]:
    """Creates a group below each of this process, and returns the files to which a process writes its id to enter."""
    groups = [parent / name for parent in own_groups().values()]
    for group in groups:
        group.mkdir(exist_ok=True)
        # A new cpuset is empty, and admits no process.
        for file in [group / "cpuset.cpus", group / "cpuset.mems"]:
            if file.exists():
                file.write_text((group.parent / file.name).read_text())
        if (group / "cpu.shares").exists():
            (group / "cpu.shares").write_text(str(CPU_SHARES))
    return [group / "cgroup.procs" for group in groups]


def entering(files: list[Path]) -> list[str]:
    """The beginning of a command line whose remainder runs in the groups that `create` has returned."""
    script = 'while [ "$1" != -- ]; do echo $$ >"$1"; shift; done; shift; exec "$@"'
    return ["sh", "-ec", script, "sh", *map(str, files), "--"]


def remove(files: list[Path]) -> None:
    """Removes the groups that `create` has returned. That fails until the kernel has ended their last process."""

    def remaining() -> list[str]:
        return [path for file in files for path, _, _ in os.walk(file.parent, topdown=False)]

    def try_to_remove() -> bool:
        for path in remaining():
            with contextlib.suppress(OSError):
                os.rmdir(path)
        return not remaining()

    wait_until("these control groups have no processes", try_to_remove, seconds=REMOVAL_SECONDS_MAX, details=remaining)


@contextlib.contextmanager
def temporary(name: str) -> Iterator[list[Path]]:
    files = create(name)
    try:
        yield files
    finally:
        remove(files)
