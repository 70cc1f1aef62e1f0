"""Images, packages, and containers into which the commands of the manual are typed."""

import atexit
import functools
import queue
import re
import shutil
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from unittest import SkipTest

CHECKOUT = Path(__file__).resolve().parents[2]
WAIT_SECONDS_MAX = 180
COMMAND_SECONDS_MAX = 600


def attempt(*command, **options):
    return subprocess.run(command, text=True, capture_output=True,
                          **{"timeout": COMMAND_SECONDS_MAX, "input": "", **options})


def run(*command, **options):
    done = attempt(*command, **options)
    assert done.returncode == 0, f"{command}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout.strip()


def eventually(check):
    """Repeats `check` until its assertions hold."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.2)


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
def _prepare(command, text):
    try:
        return attempt(*command, input=text)
    except subprocess.TimeoutExpired as error:
        return subprocess.CompletedProcess(command, 1, "", str(error))


def require(what, *command, text=""):
    """Runs a command once that does not involve Flotilla; skips the test if it fails."""
    done = _prepare(command, text)
    if done.returncode != 0:
        raise SkipTest(f"SKIPPED, it needs {what}: {done.stderr.strip()[-400:]}")
    return done.stdout.strip()


def base_image():
    """Debian's required packages and apt, and nothing else."""
    image = require("Docker, root and a Debian mirror", CHECKOUT / "scripts/base-image")
    require("a Docker that runs containers", "docker", "run", "--rm", "--init", image, "true")
    return image


def image_with(name, packages):
    dockerfile = f"""FROM {base_image()}
        RUN apt-get update -o Acquire::Languages=none && DEBIAN_FRONTEND=noninteractive \
            apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io {packages} \
            && apt-get clean && rm -r /var/lib/apt/lists/*"""
    return require("a Debian mirror that containers reach", "docker", "build", "--quiet", "--force-rm",
                   "--tag", f"flotilla-test:{name}", "-", text=dockerfile)


@functools.cache
def packages():
    """The directory that `make package` fills."""
    require("dpkg-dev", "sh", "-c", "command -v dpkg-shlibdeps")
    directory = temporary_directory() / "package"
    run(CHECKOUT / "scripts/package", directory)
    return directory


def documented(page, heading):
    """The commands in the first console block under a heading, each with the output shown."""
    section = (CHECKOUT / page).read_text().split(f"# {heading}\n")[1]
    block = section.split("```console")[1].split("```")[0]
    return [step.strip().partition("\n")[::2] for step in block.split("\n$ ")[1:]]


class Dialogue:
    """A program in a container that reads lines and prints lines."""

    def __init__(self, container, program):
        self.process = subprocess.Popen(
            ["docker", "exec", "--interactive", container, "sh", "-c", f"exec {program} 2>&1"],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, errors="replace", bufsize=1)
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
                    return printed.strip(), line[len(last):].strip()
                printed += line
        except queue.Empty:
            pass
        raise RuntimeError(f"no answer to: {text}\n{printed}")

    def close(self):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()


class Container:
    """A new container with a shell of root in it."""

    def __init__(self, test, image, options=("--init", "--network=none"), command=("sleep", "infinity")):
        self.id = run("docker", "create", "--env=FLOTILLA_TIMEOUT=1m", *options, image, *command)
        clean_up(test, lambda: attempt("docker", "rm", "--force", self.id))
        run("docker", "start", self.id)
        self.shell = Dialogue(self.id, "bash -o pipefail")
        test.addCleanup(self.shell.close)
        self.sh('cd; sudo() { "$@"; }')

    def copy(self, source, directory):
        """Copies the contents of `source` to `directory`, as the container's shell resolves it."""
        directory = self.sh(f"mkdir -p {directory} && realpath {directory}").strip()
        run("docker", "cp", f"{source}/.", f"{self.id}:{directory}")

    def sh(self, command, code=0, expect="", **options):
        """Runs a command, and checks its exit code and that it prints `expect`."""
        text = f"{{ {command}\n}} </dev/null; printf '\\n-- exit code %s\\n' $?"
        printed, ended = self.shell.ask(text, "-- exit code", **options)
        assert int(ended) == code, f"$ {command}\n{printed}\nexit code {ended}, not {code}"
        assert expect in printed, f"$ {command}\n{printed}\ndoes not contain: {expect}"
        return printed

    def type(self, command, shown=""):
        """Runs a command of the manual. Waits as a reader would: until a playground in the
        background is ready, or until a command has the exit code that its comment names."""
        if command.split("#")[0].strip().endswith("&"):
            self.sh(f"log=$(mktemp); >$log 2>&1 {command}")
            return eventually(lambda: self.sh("cat $log", expect="ready in"))
        if named := re.search(r"#.*exits with (\d+)", command):
            return eventually(lambda: self.sh(command, int(named[1])))
        printed = self.sh(command)
        assert not shown or printed == shown, f"$ {command}\n{printed}\nthe manual shows:\n{shown}"
        return printed

    def follow(self, heading):
        for command, shown in documented("docs/installing.md", heading):
            self.type(command, shown)

    def try_playground(self):
        self.sh("flotilla playground --ephemeral --stores 3 --exec 'flotilla put k stored && flotilla get k'",
                expect="\nstored")

    def assert_no_processes(self):
        self.sh("! grep -qsx flotilla /proc/[0-9]*/comm")
