"""Builds the binary of a release from Git's history, once. CACHE keeps it."""

import os
import re
import subprocess
import tempfile
from pathlib import Path

from releases import RELEASES, Release, has_whole_history
from toolchains import CACHE, CHECKOUT, run


def version_of(binary: Path) -> str:
    return run(binary, "--version").split()[1]


def release_before(binary: Path) -> Release:
    version = version_of(binary)
    return next(release for release in RELEASES if release.version != version)


def pinned_rocksdb(source: Path) -> list[str]:
    return re.findall(r'name = "librocksdb-sys"\nversion = (.*)', (source / "Cargo.lock").read_text())


def build(source: Path) -> Path:
    # The checkout's target directory has the compiled third-party crates. Only intermediate files go there, so its
    # programs are never replaced.
    shared = Path(os.environ.get("CARGO_TARGET_DIR", CHECKOUT / "target")).resolve()
    environment = {**os.environ, "CARGO_TARGET_DIR": str(source / "target"), "CARGO_BUILD_BUILD_DIR": str(shared)}
    if pinned_rocksdb(source) != pinned_rocksdb(CHECKOUT):
        environment.pop("ROCKSDB_LIB_DIR", None)
    command = ["cargo", "build", "--locked", "--release", "--workspace", "--bin", "flotilla"]
    subprocess.run(command, cwd=source, env=environment, check=True)
    return source / "target/release/flotilla"


def binary_of(release: Release) -> Path:
    binary = CACHE.parent / "upgrade" / release.name / "flotilla"
    if not binary.exists():
        assert has_whole_history(), "building a release needs a clone with the whole history (git fetch --unshallow)"
        print(f"building {binary}; this takes some minutes, once", flush=True)
        binary.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=binary.parent) as work:
            build(release.unpack(Path(work))).rename(binary)
    assert version_of(binary) == release.version, f"{binary} is not of release {release.name}"
    return binary
