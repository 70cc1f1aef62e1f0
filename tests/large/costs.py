"""What processes use of the machine, and the limit of their memory."""

import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")


@dataclass(frozen=True)
class Cost:
    processor_seconds: float = 0
    # What was read from files or written to them, whether the page cache had it or not.
    file_bytes: float = 0

    def __add__(self, other: Cost) -> Cost:
        return Cost(self.processor_seconds + other.processor_seconds, self.file_bytes + other.file_bytes)

    def __sub__(self, other: Cost) -> Cost:
        return Cost(self.processor_seconds - other.processor_seconds, self.file_bytes - other.file_bytes)

    def per(self, units: float) -> Cost:
        return Cost(self.processor_seconds / units, self.file_bytes / units)


def cost_so_far(pid: int) -> Cost:
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    ticks = int(fields[11]) + int(fields[12])
    transfers = re.findall(r"(?m)^[rw]char: (\d+)", Path(f"/proc/{pid}/io").read_text())
    return Cost(ticks / os.sysconf("SC_CLK_TCK"), sum(map(int, transfers)))


def peak_memory_bytes(pid: int) -> int:
    [kibibytes] = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(kibibytes) << 10


@contextmanager
def memory_group(limit_bytes: int) -> Iterator[Path]:
    """A cgroup whose processes get this much memory, with their page cache. Yields the file that takes their ids."""
    first_version = re.search(r"(?m)^\d+:memory:/(.*)$", Path("/proc/self/cgroup").read_text())
    # In version 2, a group that has processes cannot limit groups below it.
    parent = CGROUPS / "memory" / first_version[1] if first_version else CGROUPS
    group = Path(tempfile.mkdtemp(prefix="flotilla-large-", dir=parent))
    try:
        (group / ("memory.limit_in_bytes" if first_version else "memory.max")).write_text(str(limit_bytes))
        yield group / "cgroup.procs"
    finally:
        # A process that is still ending keeps its group.
        with suppress(OSError):
            group.rmdir()
