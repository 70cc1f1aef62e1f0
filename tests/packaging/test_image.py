"""The Dockerfile's default stage in a fresh checkout, with stand-ins for apt-get, the build tools and CA certificates."""

import shutil
from unittest import TestCase

from dockerfile import Container, Image, context_files
from harness import CHECKOUT, attempt, base_image, clean_up, run, temporary_directory

STAND_INS = r"""
RUN mkdir -p /etc/ssl/certs && echo authorities >/etc/ssl/certs/ca-certificates.crt
WORKDIR /usr/local/bin
RUN for tool in apt-get strip rustc g++ ar; do ln -s /bin/true $tool; done
RUN mkdir /librocksdb-sys-1 && echo db/c.cc >/librocksdb-sys-1/rocksdb_lib_sources.txt \
    && printf '"manifest_path":"/%s-sys-1/Cargo.toml"\n' librocksdb lz4 >/metadata
RUN printf '%s\n' '#!/bin/sh -e' '[ $1 = build ] || exec cat /metadata' \
    'test -s "$ROCKSDB_LIB_DIR/inputs" -a "$ROCKSDB_STATIC" = 1' \
    'scripts/rustc-wrapper ls .cargo/config.toml Cargo.lock proto scheduler src/flotilla tests/fuzz' \
    'install -D /bin/echo target/release/flotilla' >cargo && chmod +x cargo
"""


def fresh_checkout():
    checkout = temporary_directory() / "checkout"
    shutil.copytree(CHECKOUT, checkout, ignore=shutil.ignore_patterns("target", ".git"))
    return checkout


class InDocker(TestCase):
    def build(self, *args, **options):
        image = run("docker", "build", "--quiet", "--force-rm", *args, **options)
        clean_up(self, lambda: attempt("docker", "rmi", image))
        return image

    def test_the_default_stage_needs_no_package(self):
        base, rust, checkout = base_image(), "flotilla-test:stand-ins", fresh_checkout()
        self.build("--tag", rust, "-", input=f"FROM {base}{STAND_INS}")
        image = self.build(f"--build-arg=BASE_IMAGE={base}", f"--build-arg=RUST_IMAGE={rust}", checkout)
        self.assertEqual(run("docker", "run", "--rm", "--network=none", image, "built"), "built")


class InNamespaces(TestCase):
    def test_the_default_stage_needs_no_package(self):
        container = Container(Image(self, fresh_checkout(), {"BASE_IMAGE": "", "RUST_IMAGE": STAND_INS}))
        self.assertEqual(run(*container.exec(*container.entrypoint, "built")), "built")
        self.assertEqual(run(*container.exec("cat", "/etc/ssl/certs/ca-certificates.crt")), "authorities")
        self.assertEqual(run(*container.exec("sh", "-c", "touch data && id -u && pwd")), "10001\n/var/lib/flotilla")

    def test_the_context_holds_the_whole_workspace(self):
        checkout, context = fresh_checkout(), temporary_directory()
        run("cp", "--parents", "--target-directory", context, *context_files(checkout), cwd=checkout)
        # Cargo reads the manifests of all members, finds their targets, and runs the wrapper of .cargo/config.toml.
        run("cargo", "tree", "--locked", "--package", "flotilla", "--depth", "0", cwd=context)
