"""Types the commands of the manual's sections on Kubernetes, in a directory that has a copy of the manifests."""

import os
import re
import shutil
import subprocess
from pathlib import Path

from lab import WAIT_SECONDS_MAX
from programs import REPOSITORY
from toolchains import CHECKOUT

PAGES = [CHECKOUT / "docs/operate/kubernetes.md", CHECKOUT / "docs/operate/separate-servers.md"]
MANIFESTS = "packaging/kubernetes"
# Small regions and slow copies make a few megabytes behave like a large cluster, in which a copy takes its time.
STORE_SETTINGS = {"FLOTILLA_REGION_MAX_BYTES": 4 << 20, "FLOTILLA_SNAPSHOT_BYTES_PER_SECOND": 2 << 20}


def documented(heading: str, block: int) -> list[tuple[str, str]]:
    """The commands of a console block under a heading, each with the output that the page shows."""
    section = "".join(page.read_text() for page in PAGES).split(f"# {heading}\n")[1].split("\n#")[0]
    steps = re.findall(r"(?s)```console(.*?)```", section)[block].split("\n$ ")[1:]
    return [step.strip().partition("\n")[::2] for step in steps]


class Terminal:
    def __init__(self, directory: Path, binary: Path) -> None:
        self.directory = directory
        (directory / "bin").mkdir(parents=True)
        (directory / "bin/flotilla").symlink_to(binary)

    def copy_manifests(self, checkout: Path) -> None:
        """Takes the manifests of a checkout, with the lab's settings and with shorter waits between the pods of a roll."""
        shutil.copytree(checkout / MANIFESTS, self.directory / MANIFESTS, dirs_exist_ok=True)
        self.edit("*.yaml", r"minReadySeconds: \d+", "minReadySeconds: 3")
        settings = "".join(rf'\1- {{name: {name}, value: "{value}"}}' for name, value in STORE_SETTINGS.items())
        self.edit("*.yaml", r"(\n +)- \{name: FLOTILLA_LABELS.*", rf"\g<0>{settings}")

    def name_image(self, tag: str) -> None:
        self.edit("kustomization.yaml", r"newName: .*(\s+)newTag: .*", rf"newName: {REPOSITORY}\1newTag: {tag}")

    def edit(self, files: str, pattern: str, replacement: str) -> None:
        count = 0
        for file in (self.directory / MANIFESTS).rglob(files):
            text, found = re.subn(pattern, replacement, file.read_text())
            file.write_text(text)
            count += found
        assert count, f"no manifest has {pattern}"

    def type(self, heading: str, block: int = 0, **variables: str) -> None:
        for command, shown in documented(heading, block):
            printed = self.run(command, **variables)
            assert shown in printed, f"$ {command}\n{printed}\nThe manual shows: {shown}"

    def run(self, command: str, **variables: str) -> str:
        environment = {**os.environ, **variables, "PATH": f"{self.directory / 'bin'}:{os.environ['PATH']}"}
        # A pipe would stay open for as long as a command runs in the background.
        with (self.directory.parent / "log/terminal.log").open("a+") as log:
            print(f"$ {command}", file=log, flush=True)
            start = log.tell()
            script = ["timeout", "--foreground", str(2 * WAIT_SECONDS_MAX), "bash", "-uc", command]
            code = subprocess.call(
                script, cwd=self.directory, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
            log.seek(start)
            printed = log.read()
        assert code == 0, f"$ {command}\n{printed[-3000:]}\nexit code {code}"
        return printed
