"""Gives processes equal shares of a processor, so that they stand for separate machines. Needs root."""

import re
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from processes import Failure

CGROUPS = Path("/sys/fs/cgroup")
PERIOD_MICROSECONDS = 40_000
# Linux takes no quota below a millisecond.
CORES_MIN = 1000 / PERIOD_MICROSECONDS


def cpu_group(cgroups: str) -> tuple[Path, int]:
    """The group that limits a process, and the version of cgroups, from the text of /proc/PID/cgroup."""
    if first := re.search(r"^\d+:cpu(?:,cpuacct)?:/(.*)$", cgroups, re.MULTILINE):
        return CGROUPS / "cpu" / first[1], 1
    if second := re.search(r"^0::/(.*)$", cgroups, re.MULTILINE):
        return CGROUPS / second[1], 2
    raise Failure("limits of processor time need the controller cpu of cgroups")


def leave(group: Path, home: Path, pid: int) -> None:
    # The process may have ended.
    with suppress(ProcessLookupError):
        (home / "cgroup.procs").write_text(str(pid))
    group.rmdir()


@contextmanager
def limited(pids: Sequence[int], cores: float) -> Iterator[None]:
    """Limits each process to so many cores during the block."""
    home, version = cpu_group(Path("/proc/self/cgroup").read_text())
    quota = round(PERIOD_MICROSECONDS * cores)
    with ExitStack() as stack:
        for pid in pids:
            # In version 2, a group that has processes cannot limit groups below it.
            group = Path(tempfile.mkdtemp(prefix="flotilla-growth-", dir=home if version == 1 else CGROUPS))
            stack.callback(leave, group, home, pid)
            if version == 1:
                (group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
                (group / "cpu.cfs_quota_us").write_text(str(quota))
            else:
                (group / "cpu.max").write_text(f"{quota} {PERIOD_MICROSECONDS}")
            (group / "cgroup.procs").write_text(str(pid))
        yield
