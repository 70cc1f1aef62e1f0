"""Builds the program that makes the calls, and etcd, from their Go modules. CACHE keeps the results."""

import hashlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from processes import Failure, say

HERE = Path(__file__).resolve().parent
CACHE = Path(os.environ.get("CACHE", Path.home() / ".cache/flotilla")).resolve()


def build(module: Path, package: str, binary: Path) -> None:
    if not shutil.which("go"):
        raise Failure(f"building {module} needs Go, which is not installed")
    say(f"building {module}; the first time, this takes some minutes")
    command = ["go", "build", "-buildvcs=false", "-o", str(binary), package]
    if subprocess.run(command, cwd=module, env={**os.environ, "CGO_ENABLED": "0"}, check=False).returncode:
        raise Failure(f"Go could not build {module}")


def caller() -> Path:
    """Go decides whether the program is up to date, because it also depends on clients/go."""
    binary = CACHE / "programs/bench"
    build(HERE / "go", ".", binary)
    return binary


def etcd() -> Path:
    """Compiles etcd once for each content of its module. That module gives it the libraries of its own release."""
    module = HERE / "etcd"
    digest = hashlib.sha256(b"".join(file.read_bytes() for file in sorted(module.iterdir())))
    binary = CACHE / "programs" / digest.hexdigest()[:16] / "etcd"
    if not binary.exists():
        binary.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=binary.parent) as drafts:
            draft = Path(drafts, "etcd")
            build(module, "go.etcd.io/etcd/server/v3", draft)
            draft.rename(binary)
    return binary
