"""What the tests of this folder share: commands, waiting, prerequisites, the packages, and the manual's commands."""

import atexit
import functools
import json
import os
import queue
import shutil
import subprocess
import tempfile
import threading
from pathlib import Path

import toolchains
from polling import retry

CHECKOUT = Path(__file__).resolve().parents[2]
WAIT_SECONDS_MAX = 180
COMMAND_SECONDS_MAX = 600


def attempt(*command, **options):
    return subprocess.run(
        command, text=True, capture_output=True, check=False, **{"timeout": COMMAND_SECONDS_MAX, "input": "", **options}
    )


def run(*command, **options):
    done = attempt(*command, **options)
    assert done.returncode == 0, f"{command}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout.strip()


def eventually(check, *args, **options):
    """Repeats a call of `check` until its assertions hold."""
    return retry(lambda: check(*args, **options), (AssertionError,), seconds=WAIT_SECONDS_MAX)


def clean_up(test, action):
    """Runs `action` once: after the test, or at the end of an interrupted run."""
    action = functools.cache(action)
    test.addCleanup(action)
    atexit.register(action)


def temporary_directory():
    path = tempfile.mkdtemp(prefix="flotilla-test-")
    atexit.register(shutil.rmtree, path)
    return Path(path)


@functools.cache
def _prepare(command):
    try:
        return attempt(*command)
    except (subprocess.TimeoutExpired, FileNotFoundError) as error:
        return subprocess.CompletedProcess(command, 1, "", str(error))


def require(what, *command):
    """Runs a command once that does not involve Flotilla, and returns its output. If it fails, a program is missing."""
    done = _prepare(command)
    toolchains.require(f"{what}: {done.stderr.strip()[-400:]}", done.returncode == 0)
    return done.stdout.strip()


def skip_without(what, *command):
    """Runs a command once that shows what the machine allows; skips the test if it fails."""
    done = _prepare(command)
    toolchains.skip_without(f"{what}: {done.stderr.strip()[-400:]}", done.returncode == 0)


def yaml_documents(text):
    """The documents of a YAML text. Debian's PyYAML belongs to the system's Python, which may not be the one that runs."""
    require("python3-yaml", "/usr/bin/python3", "-c", "import yaml")
    to_json = "import json, sys, yaml; json.dump(list(yaml.safe_load_all(sys.stdin)), sys.stdout)"
    return json.loads(run("/usr/bin/python3", "-c", to_json, input=text))


def base_image():
    """The name of a Docker image with Debian's required packages, apt and CA certificates, and nothing else."""
    # Many machines of CI may not run an engine. The tests in namespaces check the same files there.
    skip_without("a Docker engine", "docker", "info")
    toolchains.skip_without("root", os.geteuid() == 0)
    image = require("Debian, debootstrap and a mirror", CHECKOUT / "scripts/base-image")
    skip_without("a Docker that runs containers", "docker", "run", "--rm", "--init", image, "true")
    return image


@functools.cache
def packages():
    """The directory that `make package` fills."""
    require("dpkg-dev", "sh", "-c", "command -v dpkg-shlibdeps")
    directory = temporary_directory() / "package"
    run(CHECKOUT / "scripts/package", directory)
    return directory


def prebuilt_context():
    """A directory with what `docker compose` needs for the stage `prebuilt`."""
    directory = temporary_directory()
    for name in ["Dockerfile", ".dockerignore", "compose.yaml"]:
        shutil.copy(CHECKOUT / name, directory)
    shutil.copytree(packages(), directory / "target/package", copy_function=os.link)
    return directory


def documented(page, heading):
    """The commands in the first console block under a heading, each with the output shown."""
    section = (CHECKOUT / page).read_text().split(f"# {heading}\n")[1]
    block = section.split("```console")[1].split("```")[0]
    return [step.strip().partition("\n")[::2] for step in block.split("\n$ ")[1:]]


class Dialogue:
    """A program that reads lines and prints lines."""

    def __init__(self, command):
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            bufsize=1,
        )
        self.lines = queue.Queue()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        with self.process.stdout as lines:
            for line in lines:
                self.lines.put(line)
        self.lines.put(None)

    def ask(self, text, last, timeout=COMMAND_SECONDS_MAX):
        """Returns what is printed before a line that starts with `last`, and the rest of that line."""
        print(text, file=self.process.stdin)
        printed = ""
        try:
            while (line := self.lines.get(timeout=timeout)) is not None:
                if line.startswith(last):
                    return printed.strip(), line[len(last) :].strip()
                printed += line
        except queue.Empty:
            pass
        raise RuntimeError(f"no answer to: {text}\n{printed}")

    def close(self):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
