"""`cargo install --git` of the last commit, in a container with this machine's Rust toolchain.

It is the in-memory debug build, which compiles in minutes. Its start is timed: use an idle machine.
"""

import os
import statistics
from unittest import TestCase

from harness import CHECKOUT, Container, documented, image_with, run, temporary_directory

START_MS_MAX = 500
TIMED_START = """start=$(date +%s%N); flotilla playground --ephemeral --port 0 --print json --exec true 2>/dev/null |
    { read -r && echo $(( ($(date +%s%N) - start) / 1000000 )); }"""


class CargoInstall(TestCase):
    def test_from_a_local_git_url(self):
        image = image_with("compiler", "gcc libc6-dev make")
        repository = temporary_directory()
        run("git", "clone", "--bare", "--no-hardlinks", CHECKOUT, repository)
        authorities = "/etc/ssl/certs/ca-certificates.crt"
        container = Container(self, image, [
            "--init", f"--volume={run('rustc', '--print', 'sysroot')}:/opt/rust:ro",
            f"--volume={os.environ.get('SSL_CERT_FILE', authorities)}:{authorities}:ro"])
        container.copy(repository, "/repository")
        container.sh("chown -R root /repository; export PATH=~/.cargo/bin:/opt/rust/bin:$PATH")
        [(command, _)] = documented("docs/installing.md", "Install with Cargo")
        command = command.replace("URL", "file:///repository")
        container.sh(f"CARGO_PROFILE_DEV_DEBUG=0 {command} --debug --no-default-features", timeout=3600)

        container.try_playground()
        container.sh("MALLOC_CONF=confirm_conf:true flotilla --version", expect="Set conf value: narenas:")
        times = sorted(int(container.sh(TIMED_START)) for _ in range(11))
        print(f"three stores start in {times} ms")
        container.sh("cargo uninstall flotilla && test ! -e ~/.cargo/bin/flotilla")
        container.assert_no_processes()
        self.assertLess(statistics.median(times), START_MS_MAX)
