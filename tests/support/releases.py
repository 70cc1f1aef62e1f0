"""The list of releases, which tests/releases/breaks.txt declares, and their sources in Git's history."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from toolchains import CHECKOUT, run


@dataclass
class Release:
    version: str
    commit: str
    # The recorded changes that may keep the programs of this release from compiling.
    breaks: set[str] = field(default_factory=set)

    @property
    def name(self) -> str:
        """The name includes the commit, because several releases have the version 0.1.0."""
        return f"{self.version}-{self.commit[:8]}"

    def unpack(self, directory: Path) -> Path:
        """Writes the sources into a folder of `directory`, and returns it. The files have the time of the commit."""
        archive = directory / "source.tar"
        run("git", "archive", "--prefix=source/", "--output", archive, self.commit, cwd=CHECKOUT)
        run("tar", "-xf", archive, "-C", directory)
        return directory / "source"


def releases() -> list[Release]:
    """Returns all releases, newest first."""
    found = []
    for line in (CHECKOUT / "tests/releases/breaks.txt").read_text().splitlines():
        if line.startswith("["):
            version, commit = line.strip("[]").split()
            found.append(Release(version, commit))
        elif line and not line.startswith("#"):
            found[-1].breaks.add(line)
    return found


def has_whole_history() -> bool:
    if not (CHECKOUT / ".git").exists():
        return False
    return run("git", "rev-parse", "--is-shallow-repository", cwd=CHECKOUT).strip() == "false"
