"""Commands that run beside a test."""

import subprocess
import tempfile
from pathlib import Path

from seaweed import SECRET_KEY

# Only a test that fails waits this long.
STEP_SECONDS_MAX = 120


class Process:
    """A running command, whose output goes to files."""

    def __init__(self, command: list[str], environment: dict[str, str], directory: Path) -> None:
        self.files = Path(tempfile.mkdtemp(dir=directory))
        self.name = " ".join(command)[:200]
        with (self.files / "out").open("w") as out, (self.files / "err").open("w") as err:
            self.child = subprocess.Popen(
                command, env=environment, cwd=directory, stdin=subprocess.DEVNULL, stdout=out, stderr=err
            )

    def stderr(self) -> str:
        return (self.files / "err").read_text()

    def is_running(self) -> bool:
        return self.child.poll() is None

    def has_said(self, text: str) -> bool:
        assert self.is_running(), f"{self.name} has ended:\n{self.stderr()}"
        return text in self.stderr()

    def ends(self, code: int = 0, message: str = "", seconds: float = STEP_SECONDS_MAX) -> str:
        """Waits for this exit code and this text on stderr, and returns stdout."""
        found = self.child.wait(seconds)
        stdout = (self.files / "out").read_text()
        assert found == code and message in self.stderr(), f"{self.name}: exit code {found}\n{self.stderr()}"
        assert SECRET_KEY not in stdout + self.stderr(), f"{self.name} has printed the secret key"
        return stdout

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()
