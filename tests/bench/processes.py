"""Child processes: their lifetime and their output."""

import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import IO

STOP_SECONDS_MAX = 60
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
def running(
    command: Sequence[str], output: IO[str] | int, environment: Mapping[str, str] | None = None
) -> Iterator[subprocess.Popen[str]]:
    """Starts a process, and stops it at the end of the block."""
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, env=environment, errors="replace"
    ) as process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(STOP_SECONDS_MAX)
            except subprocess.TimeoutExpired:
                process.kill()


def output_of(command: Sequence[str], environment: Mapping[str, str] | None = None) -> str:
    """Runs a short command that must succeed, and returns what it prints on stdout."""
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, env=environment, errors="replace", check=False
    )
    if done.returncode:
        raise Failure(f"`{' '.join(command[:3])}` ended with exit code {done.returncode}:\n{last_lines(done.stderr)}")
    return done.stdout


def follow_output(command: Sequence[str], on_line: Callable[[str], None]) -> None:
    """Runs a program that must succeed. `on_line` sees each line of stdout and stderr at once."""
    lines = []
    with running(command, subprocess.PIPE) as process:
        for line in process.stdout or ():
            on_line(line)
            lines.append(line)
        if code := process.wait():
            raise Failure(f"{command[0]} ended with exit code {code}:\n{last_lines(''.join(lines))}")
