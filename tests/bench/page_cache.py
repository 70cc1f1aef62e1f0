"""Keeps the data files of running servers out of Linux's page cache. Other files stay cached."""

import ctypes
import os
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from processes import Failure

INTERVAL_SECONDS = 0.1
SYS_PIDFD_OPEN = 434
SYS_PROCESS_MADVISE = 440
MADV_PAGEOUT = 21
# One call of process_madvise handles less than 2 GiB.
ADVICE_BYTES = 1 << 30
LIBC = ctypes.CDLL(None, use_errno=True)


def mapped_ranges(maps: str, files: Sequence[Path]) -> Iterator[tuple[int, int]]:
    """The address and the length of each piece of the files' mappings, from the text of /proc/PID/maps."""
    names = set(map(str, files))
    for line in maps.splitlines():
        fields = line.split(maxsplit=5)
        if fields[-1] in names:
            start, end = (int(address, 16) for address in fields[0].split("-"))
            for address in range(start, end, ADVICE_BYTES):
                yield address, min(ADVICE_BYTES, end - address)


def evict_mapped(pid: int, files: Sequence[Path]) -> None:
    """Evicts the pages that a process has mapped, which posix_fadvise skips."""
    # Some builds of Python lack `os.pidfd_open`.
    process = LIBC.syscall(SYS_PIDFD_OPEN, pid, 0)
    if process < 0:
        raise Failure(f"opening the process {pid}: {os.strerror(ctypes.get_errno())}")
    try:
        for piece in mapped_ranges(Path(f"/proc/{pid}/maps").read_text(), files):
            vector = (ctypes.c_size_t * 2)(*piece)
            if LIBC.syscall(SYS_PROCESS_MADVISE, process, vector, ctypes.c_size_t(1), MADV_PAGEOUT, 0) < 0:
                cause = os.strerror(ctypes.get_errno())
                raise Failure(f"evicting a mapped file needs Linux 5.10 and CAP_SYS_NICE: {cause}")
    finally:
        os.close(process)


def evict(pids: Sequence[int], directory: Path, pattern: str) -> None:
    files = list(directory.resolve().glob(pattern))
    for pid in pids:
        evict_mapped(pid, files)
    for path in files:
        # A compaction may have deleted the file.
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@contextmanager
def evicting(pids: Sequence[int], directory: Path, pattern: str) -> Iterator[None]:
    """Evicts the files that match the pattern before the block, and repeatedly during it."""
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(INTERVAL_SECONDS):
            evict(pids, directory, pattern)

    evict(pids, directory, pattern)
    with ThreadPoolExecutor(1) as pool:
        evictions = pool.submit(repeat)
        try:
            yield
        finally:
            ended.set()
        evictions.result()
