"""Installs the programs of the lab from conda-forge and Debian, and packs the images of its pods."""

import hashlib
import json
import re
import shutil
import tempfile
from pathlib import Path

from toolchains import CACHE, CHECKOUT, conda_programs, kubernetes_programs, require, run

# These are unpacked and not installed, because the package of containerd would start a service.
DEBIAN_PACKAGES = ["containerd", "runc", "containernetworking-plugins", "busybox-static"]
DEBIAN = CACHE.parent / "-".join(DEBIAN_PACKAGES)
CNI_PLUGINS = DEBIAN / "usr/lib/cni"
REPOSITORY = "localhost/flotilla"
SANDBOX_IMAGE = "localhost/sandbox:1"


def unpack_debian_packages() -> None:
    require("Debian's apt-get", shutil.which("apt-get"))
    DEBIAN.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=DEBIAN.parent) as work:
        run("apt-get", "update")
        run("apt-get", "download", *DEBIAN_PACKAGES, cwd=work)
        for package in Path(work).glob("*.deb"):
            run("dpkg", "--extract", package, "root", cwd=work)
        Path(work, "root").rename(DEBIAN)


def install() -> list[Path]:
    """Returns the directories that the lab adds to PATH."""
    run(CHECKOUT / "scripts/test-deps", "iptables", "openssl")
    for program in ["iptables", "ip", "openssl", "strip"]:
        require(program, shutil.which(program))
    if not DEBIAN.exists():
        unpack_debian_packages()
    coredns = conda_programs("COREDNS_BIN", "coredns", ["coredns"])
    return [kubernetes_programs(), coredns, DEBIAN / "usr/bin", DEBIAN / "usr/sbin"]


def fill_root(root: Path, binary: Path | None) -> None:
    """BusyBox stands in for the Debian of the Dockerfile, which every machine would take long to unpack."""
    for folder in ["bin", "etc"]:
        (root / folder).mkdir(parents=True)
    shutil.copy(next(DEBIAN.glob("**/bin/busybox")), root / "bin/sleep")
    (root / "etc/nsswitch.conf").write_text("hosts: files dns\n")
    if binary:
        run("install", "--strip", binary, root / "bin/flotilla")
        # Without this machine's configuration, the loader searches only the usual folders.
        (root / "lib").mkdir()
        for is_library, path in re.findall(r"(=> )?(/\S+) \(0x", run("ldd", binary)):
            run("cp", "--dereference", *([path, root / "lib"] if is_library else ["--parents", path, root]))


def pack_image(archive: Path, name: str, binary: Path | None = None) -> None:
    """Writes an image in the format of `docker save`. Without a binary, it only sleeps, as the sandbox of a pod does."""
    with tempfile.TemporaryDirectory(dir=archive.parent) as directory:
        work = Path(directory)
        fill_root(work / "root", binary)
        run("tar", "--create", "--file=layer.tar", "--directory=root", ".", cwd=work)
        digest = hashlib.sha256((work / "layer.tar").read_bytes()).hexdigest()
        description = {
            "os": "linux",
            "architecture": run("dpkg", "--print-architecture").strip(),
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
            "config": {
                "User": "10001:10001",
                "Env": ["PATH=/bin"],
                "Entrypoint": ["flotilla"] if binary else ["sleep", "365d"],
            },
        }
        (work / "image.json").write_text(json.dumps(description))
        manifest = [{"RepoTags": [name], "Config": "image.json", "Layers": ["layer.tar"]}]
        (work / "manifest.json").write_text(json.dumps(manifest))
        run("tar", "--create", "--file", archive, "manifest.json", "image.json", "layer.tar", cwd=work)
