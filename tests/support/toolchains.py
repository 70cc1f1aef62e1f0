"""Downloads and compiles what the programs in Python, Go and Java need, and Kubernetes. CACHE keeps the results.

A function that lacks a tool raises `unittest.SkipTest`, or fails if the variable CI is set.
"""

import hashlib
import os
import shutil
import subprocess
import sys
import unittest
from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path
from typing import Any

CHECKOUT = Path(__file__).resolve().parents[2]
EXAMPLES = CHECKOUT / "examples"
CACHE = Path(os.environ.get("CACHE", Path.home() / ".cache/flotilla")).resolve() / "examples"
COMMAND_SECONDS_MAX = 900


def run(*command: str | Path, timeout: float = COMMAND_SECONDS_MAX, **options: Any) -> str:
    done = subprocess.run(command, text=True, capture_output=True, check=False, timeout=timeout, **options)
    assert done.returncode == 0, f"{command}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
    return str(done.stdout)


def skip_without(what: str, is_available: object) -> None:
    """Skips a test that needs what nobody can install, such as root or a feature of the kernel."""
    if not is_available:
        raise unittest.SkipTest(f"SKIPPED, it needs {what}")


def require(what: str, is_installed: object) -> None:
    """Skips a test that lacks a toolchain or a program. With CI set it fails, so that no run passes untested."""
    if not is_installed and os.environ.get("CI"):
        raise AssertionError(f"CI is set, and the test needs {what}")
    skip_without(what, is_installed)


def cached(manifest: Path, make: Callable[[Path], object], *versions: object) -> Path:
    """A path that `make` fills once for each content of the manifest."""
    digest = hashlib.sha256(repr((manifest.read_text(), versions)).encode()).hexdigest()
    path = CACHE / f"{manifest.parent.name}-{digest[:16]}"
    if not path.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        draft = path.with_suffix(f".{os.getpid()}")
        make(draft)
        draft.rename(path)
    return path


def python_libraries(requirements: Path) -> Path:
    require("pip", find_spec("pip"))
    install = [sys.executable, "-m", "pip", "install", "--only-binary=:all:", "-r", str(requirements), "--target"]
    return cached(requirements, lambda path: run(*install, path), sys.version)


def python_client() -> Path:
    """The PYTHONPATH of TiKV's client."""
    return python_libraries(EXAMPLES / "python/requirements.txt")


def python_grpc() -> str:
    """The PYTHONPATH of gRPC and of the files that define Flotilla's protocol."""
    libraries = python_libraries(EXAMPLES / "watch/requirements.txt")
    return f"{libraries}:{CHECKOUT}/proto/proto"


def go(*arguments: str | Path, cwd: Path) -> None:
    """Runs `go build` or `go test -c`."""
    require("Go", shutil.which("go"))
    # Without optimization, client-go and its libraries compile in about half the time. scripts/lint uses the same flags.
    flags = ["-gcflags=all=-N -l -dwarf=false", "-buildvcs=false", "-ldflags=-w"]
    run("env", "CGO_ENABLED=0", "go", arguments[0], *flags, *arguments[1:], cwd=cwd)


def java_libraries() -> Path:
    """The class path of client-java."""
    require("a JDK and Maven", shutil.which("javac") and shutil.which("mvn"))
    pom = EXAMPLES / "java/pom.xml"
    copy = ["mvn", "--quiet", "--batch-mode", "--file", str(pom), "dependency:copy-dependencies"]
    return cached(pom, lambda path: run(*copy, f"-DoutputDirectory={path}")) / "*"


def conda_programs(variable: str, program: str, packages: list[str]) -> Path:
    """The directory with `program` and the other programs of these packages.

    The environment variable names it; without that, micromamba installs the packages from conda-forge.
    """
    if given := os.environ.get(variable):
        return Path(given).resolve()
    prefix = CACHE.parent / "-".join(packages)
    if not (prefix / "bin" / program).exists():
        require(f"micromamba, or {variable}", shutil.which("micromamba"))
        try:
            run("micromamba", "create", "--yes", "--prefix", prefix, "--channel", "conda-forge", *packages)
        except (AssertionError, subprocess.TimeoutExpired) as error:
            require(f"conda-forge, or {variable}: {str(error)[-400:]}", False)
    return prefix / "bin"


def kubernetes_programs() -> Path:
    """The directory with kube-apiserver, kube-controller-manager, kubectl, etcd and etcdctl."""
    return conda_programs("KUBERNETES_BIN", "kube-apiserver", ["kubernetes-server", "kubernetes-client", "etcd"])
