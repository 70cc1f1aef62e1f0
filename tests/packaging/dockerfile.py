"""Runs the instructions of a Dockerfile on a host of namespaces, so that they are tested without an engine.

It knows the instructions and the patterns of .dockerignore that Flotilla's files use, and fails on other instructions.
"""

import json
import os
import re
import shlex
from pathlib import Path, PurePosixPath
from string import Template

from harness import run, temporary_directory
from host import Host, debian

# The hosts reach no mirror. This apt-get installs a stand-in for the CA certificates, and nothing else.
OFFLINE_DEBIAN = r"""
RUN printf '%s\n' '#!/bin/sh -e' 'case "$*" in install*ca-certificates*) ;; *) exit 0 ;; esac' \
    'mkdir -p /etc/ssl/certs' 'echo authorities >/etc/ssl/certs/ca-certificates.crt' >/usr/local/bin/apt-get \
    && chmod +x /usr/local/bin/apt-get
"""


def stages(text):
    """The instructions of each stage by its name, beginning with FROM."""
    found = {}
    for line in re.findall(r"(?m)^[^#\s].*", text.replace("\\\n", "")):
        verb, rest = line.split(maxsplit=1)
        if verb == "FROM":
            rest, name = rest.split(" AS ")
            found[name] = instructions = []
        if found:
            instructions.append((verb, rest))
        else:
            assert verb == "ARG", line
    return found


def context_files(context):
    """The files that .dockerignore lets through. The last pattern that matches a file or a directory above it decides."""
    patterns = (context / ".dockerignore").read_text().split()
    paths = [Path(directory, name) for directory, _, names in os.walk(context) for name in names]
    for path in (path.relative_to(context) for path in paths):
        rooted = PurePosixPath("/", path)
        matches = [
            pattern
            for pattern in patterns
            if any(part.match(f"/{pattern.lstrip('!')}") for part in [rooted, *rooted.parents])
        ]
        if not matches or matches[-1].startswith("!"):
            yield path


class Image:
    """A stage of the Dockerfile in `context`, by default the last. `bases` maps the ARG of each base image to the
    instructions that make it from Debian."""

    def __init__(self, test, context, bases, target=None):
        self.test, self.context, self.bases = test, context, bases
        self.stages = stages((context / "Dockerfile").read_text())
        self.target = target or list(self.stages)[-1]
        self.exported = {}

    def instructions(self, stage):
        (_, base), *own = self.stages[stage]
        if base in self.stages:
            return self.instructions(base) + own
        return stages(f"FROM debian AS base\n{Template(base).substitute(self.bases)}")["base"][1:] + own

    def export(self, stage, path):
        """Builds a stage once, and returns a copy of one of its files or directories."""
        if (stage, path) not in self.exported:
            directory = temporary_directory()
            container = Container(self, stage=stage, mounts=[f"{directory}:/export:rw"])
            container.sh(f"cp -a {path} /export")
            container.end()
            [self.exported[stage, path]] = directory.iterdir()
        return self.exported[stage, path]


class Container(Host):
    """A host on which the instructions of an image have been executed."""

    def __init__(self, image, stage=None, **options):
        super().__init__(image.test, debian(), **options)
        self.user, self.directory, self.entrypoint = "0:0", "/", []
        for verb, rest in image.instructions(stage or image.target):
            if verb == "RUN":
                run(*self.exec("sh", "-c", rest))
            elif verb == "COPY":
                self._copy(image, *shlex.split(rest))
            elif verb == "USER":
                self.user = rest
            elif verb == "WORKDIR":
                self.directory = self.sh(f"mkdir -p {rest} && echo {rest}")
            elif verb == "ENTRYPOINT":
                self.entrypoint = json.loads(rest)
            else:
                assert verb in ["ARG", "EXPOSE"], f"the tests do not know the instruction {verb}"

    def exec(self, *args, environment=()):
        """The command line that runs `args` as the image's user in its working directory."""
        return self.command(*args, user=self.user, directory=self.directory, environment=environment)

    def _copy(self, image, *args):
        *sources, target = args
        target = PurePosixPath(self.directory, target)
        if sources[0].startswith("--from="):
            paths = [image.export(sources[0].removeprefix("--from="), source) for source in sources[1:]]
        elif sources == ["."]:
            return self.copy(image.context, target, context_files(image.context))
        else:
            files = list(context_files(image.context))
            paths = [image.context / path for path in files if any(("/" / path).match(f"/{s}") for s in sources)]
            assert paths, f"no file of the context matches {sources}"
        for path in paths:
            self.copy(*([path, target] if path.is_dir() else [path.parent, target, [path.name]]))
