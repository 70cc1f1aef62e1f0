"""The Dockerfile's default stage in a fresh checkout, with stand-ins for apt-get, Cargo and strip."""

import shutil
from unittest import TestCase

from harness import CHECKOUT, attempt, base_image, clean_up, run, temporary_directory

STAND_INS = r"""
WORKDIR /usr/local/bin
RUN ln -s /bin/true apt-get && ln -s /bin/true strip && printf '%s\n' '#!/bin/sh -e' \
    'scripts/rustc-wrapper ls .cargo/config.toml Cargo.lock proto scheduler src/flotilla tests/fuzz' \
    'install -D /bin/echo target/release/flotilla' >cargo && chmod +x cargo
"""


class Image(TestCase):
    def build(self, *args, **options):
        image = run("docker", "build", "--quiet", "--force-rm", *args, **options)
        clean_up(self, lambda: attempt("docker", "rmi", image))
        return image

    def test_the_default_stage_needs_no_package(self):
        base, rust, checkout = base_image(), "flotilla-test:stand-ins", temporary_directory() / "checkout"
        shutil.copytree(CHECKOUT, checkout, ignore=shutil.ignore_patterns("target", ".git"))
        self.build("--tag", rust, "-", input=f"FROM {base}{STAND_INS}")
        image = self.build(f"--build-arg=BASE_IMAGE={base}", f"--build-arg=RUST_IMAGE={rust}", checkout)
        self.assertEqual(run("docker", "run", "--rm", "--network=none", image, "built"), "built")
