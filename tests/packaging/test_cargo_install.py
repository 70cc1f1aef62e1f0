"""`cargo install --git` of the last commit, on a clean host with this machine's Rust toolchain.

It is the in-memory debug build, which compiles in minutes. Its start is timed: use an idle machine.
"""

import os
import statistics
from pathlib import Path
from unittest import TestCase

from harness import CHECKOUT, documented, run, temporary_directory
from host import PATH, Host, debian

START_MS_MAX = 500
TIMED_START = """start=$(date +%s%N); flotilla playground --ephemeral --port 0 --print json --exec true 2>/dev/null |
    { read -r && echo $(( ($(date +%s%N) - start) / 1000000 )); }"""


class CargoInstall(TestCase):
    def test_from_a_local_git_url(self):
        host = Host(
            self, debian("gcc", "libc6-dev", "make"), mounts=[f"{run('rustc', '--print', 'sysroot')}:/opt/rust:ro"]
        )
        repository = temporary_directory()
        run("git", "clone", "--bare", "--no-hardlinks", CHECKOUT, repository)
        host.copy(repository, "/repository")
        # Cargo reaches its registry as this machine does.
        authorities = "/etc/ssl/certs/ca-certificates.crt"
        files = {authorities: os.environ.get("SSL_CERT_FILE", authorities), "/etc/resolv.conf": "/etc/resolv.conf"}
        for target, source in files.items():
            run(*host.command("install", "-D", "-m644", "/dev/stdin", target), input=Path(source).read_text())
        path = f"PATH=/root/.cargo/bin:/opt/rust/bin:{PATH}"
        host.sh(f"export {path}")
        [(command, _)] = documented("docs/use/installing.md", "Install with Cargo")
        command = command.replace("URL", "file:///repository") + " --debug --no-default-features"
        environment = [path, "HOME=/root", "CARGO_PROFILE_DEV_DEBUG=0"]
        run(*host.command("sh", "-c", command, environment=environment, online=True), timeout=3600)

        host.try_playground()
        host.sh("MALLOC_CONF=confirm_conf:true flotilla --version", expect="Set conf value: narenas:")
        times = sorted(int(host.sh(TIMED_START)) for _ in range(11))
        print(f"three stores start in {times} ms")
        host.sh("cargo uninstall flotilla && test ! -e ~/.cargo/bin/flotilla")
        host.assert_no_processes()
        self.assertLess(statistics.median(times), START_MS_MAX)
