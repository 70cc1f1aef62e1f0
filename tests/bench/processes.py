"""Child processes: their lifetime, their output and their processor time."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from pathlib import Path
from typing import IO

STOP_SECONDS_MAX = 20
CLIENT_SECONDS_MAX = 1800
LINES_SHOWN = 15


class Failure(Exception):
    """Ends the run. The text names the cause."""


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def run_main(main: Callable[[], None]) -> None:
    """Runs a benchmark. A signal raises an exception, which stops the child processes and deletes their data."""
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    try:
        main()
    except (Failure, OSError) as failure:
        sys.exit(f"error: {failure}")
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)


def last_lines(output: str) -> str:
    return "\n".join(output.splitlines()[-LINES_SHOWN:])


@contextmanager
def running(command: Sequence[str], output: IO[str] | int) -> Iterator[subprocess.Popen[str]]:
    """Starts a process, and stops it at the end of the block."""
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, text=True, errors="replace"
    ) as process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(STOP_SECONDS_MAX)
            except subprocess.TimeoutExpired:
                process.kill()


def run_client(
    command: Sequence[str], servers: Sequence[int] = (), on_line: Callable[[str], None] = lambda _: None
) -> str:
    """Runs a program to its end and returns its output. `on_line` sees each line at once.

    Clients wait for a failed cluster for many minutes, so the end of a server ends the program.
    """
    lines: list[str] = []
    deadline = time.monotonic() + CLIENT_SECONDS_MAX
    with ThreadPoolExecutor(1) as pool, running(command, subprocess.PIPE) as process:

        def read() -> int:
            for line in process.stdout or ():
                on_line(line)
                lines.append(line)
            return process.wait()

        reader = pool.submit(read)
        while not wait([reader], timeout=1).done:
            cpu_seconds(servers)
            if time.monotonic() > deadline:
                raise Failure(f"{command[0]} did not end within {CLIENT_SECONDS_MAX} s")
        if code := reader.result():
            raise Failure(f"{command[0]} ended with exit code {code}:\n{last_lines(''.join(lines))}")
    return "".join(lines)


def cpu_seconds(servers: Sequence[int]) -> float:
    """The user and system time of the processes with these ids. Fails if one has ended."""
    ticks = 0
    for pid in servers:
        try:
            # The second field is the name in parentheses, which may contain spaces.
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        except FileNotFoundError, ProcessLookupError:
            fields = []
        if not fields or fields[0] == "Z":
            raise Failure(f"the server with process id {pid} has ended")
        ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")
