"""The list of releases, and their sources in Git's history."""

from dataclasses import dataclass
from pathlib import Path

from toolchains import CHECKOUT, run


@dataclass(frozen=True)
class Release:
    version: str
    commit: str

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


# The newest release comes first.
RELEASES = [
    Release("0.2.0", "838bd10bf96c2386e5559d1e54a17f706dcf70b4"),
    Release("0.1.5", "f4f47cc8a1deae3b7c0fe45ed3c2882814e8e111"),
    Release("0.1.4", "854d62920a614627ca1ee0390d20403181c1873d"),
    Release("0.1.3", "65d9761f54f156bc7710e54abc12b9662504e588"),
    Release("0.1.2", "308596ba4eedc1c7d3e9670469254366f8452ea0"),
    Release("0.1.1", "e2e8a82a7bc97b6499490326518f05ff1f0a7a2e"),
    Release("0.1.0", "fdd70bb131e3aa728676f2ffe2160df3e37ba689"),
    Release("0.1.0", "ff8c6e3ab4519e96cf450fe8d609a93201ceacf1"),
    Release("0.1.0", "436038116b23e6e7877ebdb7eabfab3d4ad226dd"),
]


def has_whole_history() -> bool:
    if not (CHECKOUT / ".git").exists():
        return False
    return run("git", "rev-parse", "--is-shallow-repository", cwd=CHECKOUT).strip() == "false"
