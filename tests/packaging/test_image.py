"""The Dockerfile's stages in a fresh checkout, with stand-ins for apt-get, the build tools and CA certificates."""

import os
import shutil
from unittest import TestCase

from dockerfile import OFFLINE_DEBIAN, Container, Image, context_files, stages
from harness import CHECKOUT, attempt, base_image, clean_up, prebuilt_context, run, temporary_directory

STAND_INS = r"""
WORKDIR /usr/local/bin
RUN for tool in apt-get strip rustc ar; do ln -s /bin/true $tool; done && ln -s /bin/echo g++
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
        container = Container(Image(self, fresh_checkout(), {"BASE_IMAGE": OFFLINE_DEBIAN, "RUST_IMAGE": STAND_INS}))
        self.assertEqual(run(*container.exec(*container.entrypoint, "built")), "built")
        self.assertEqual(run(*container.exec("cat", "/etc/ssl/certs/ca-certificates.crt")), "authorities")
        self.assertEqual(run(*container.exec("sh", "-c", "touch data && id -u && pwd")), "10001\n/var/lib/flotilla")

    def test_the_stage_prebuilt_has_ca_certificates(self):
        container = Container(Image(self, prebuilt_context(), {"BASE_IMAGE": OFFLINE_DEBIAN}, "prebuilt"))
        self.assertEqual(run(*container.exec("cat", "/etc/ssl/certs/ca-certificates.crt")), "authorities")

    def test_rocksdb_is_compiled_before_the_source_is_copied(self):
        """Runs those instructions with the real Cargo, and with a compiler that only counts its calls."""
        directory, tools = temporary_directory(), temporary_directory()
        compiler = f"case $1 in --version | -print-file-name=*) echo stand-in ;; *) echo >>{tools}/calls ;; esac"
        for name, script in {"g++": compiler, "ar": "touch $2"}.items():
            (tools / name).write_text(f"#!/bin/sh\n{script}\n")
            (tools / name).chmod(0o755)
        # The script cleans Cargo's target directory, which must not be that of the checkout.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("CARGO_BUILD_")}
        environment.update(PATH=f"{tools}:{os.environ['PATH']}", CXX="g++", CARGO_TARGET_DIR=str(tools / "target"))
        build = stages((CHECKOUT / "Dockerfile").read_text())["build"]
        for verb, rest in build[: build.index(("COPY", ". ."))]:
            if verb == "COPY":
                *sources, target = rest.split()
                self.assertFalse([source for source in sources if source.endswith((".rs", "Cargo.toml"))])
                run("install", "-D", "--target-directory", directory / target, *sources, cwd=CHECKOUT)
            elif verb == "RUN" and "apt-get" not in rest:
                run("sh", "-c", rest.replace(" /rocksdb", f" {tools}/rocksdb"), cwd=directory, env=environment)
        (tools / "calls").unlink()
        run(CHECKOUT / "scripts/rocksdb", tools / "rocksdb", env=environment)
        self.assertFalse((tools / "calls").exists(), "the workspace needs another RocksDB")

    def test_the_context_holds_the_whole_workspace(self):
        checkout, context = fresh_checkout(), temporary_directory()
        run("cp", "--parents", "--target-directory", context, *context_files(checkout), cwd=checkout)
        # Cargo reads the manifests of all members, finds their targets, and runs the wrapper of .cargo/config.toml.
        run("cargo", "tree", "--locked", "--package", "flotilla", "--depth", "0", cwd=context)
