"""The Debian package and the archive, installed, used and removed as docs/use/installing.md says."""

import re
from unittest import TestCase

from harness import CHECKOUT, attempt, eventually, packages, require, run
from host import TOOLS, Host, debian

UNITS = ["flotilla-scheduler", "flotilla-store", "flotilla-store@2", "flotilla-store@3", "flotilla-etcd"]
# The notices of the C and C++ code within crates, and a text that each must contain.
BUNDLED = {
    "rocksdb/LICENSE.leveldb": "The LevelDB Authors",
    "rocksdb/util/xxhash.h": "Yann Collet",
    "liblz4/lib/LICENSE": "Yann Collet",
    "jemalloc/COPYING": "Jason Evans",
    "LICENSE-BoringSSL": "Apache License",
    "LICENSE-other-bits": "Brian Smith",
}


class Checks:
    """What holds for both. `install` and `remove` are headings of the manual; the files are installed under `prefix`."""

    def installed_in(self, host):
        host.copy(packages(), ".")
        host.follow(self.install)
        return host

    def check_protocol_and_notices(self, host):
        host.copy(CHECKOUT / "proto", ".", ["proto"])
        host.sh(f"diff -r proto {self.prefix}/share/flotilla/proto")
        host.copy(CHECKOUT / "src/etcd", "etcd", ["proto"])
        host.sh(f"diff -r --exclude gateway.proto etcd/proto {self.prefix}/share/flotilla/etcd-proto")
        host.sh(f"cd {self.prefix}/share/doc/flotilla && grep Apache copyright")
        host.sh("grep -q 'Rust Standard Library' notices/rust-standard-library.html")
        notices = host.sh("cat notices/libraries.txt && cd")
        # The messages of panics name the source files of the crates that are linked.
        paths = host.sh("grep -aoP 'registry/src/[^/]+/\\K[^/]+(?=/src/)' $(command -v flotilla) | sort -u")
        self.assertGreater(len(paths.split()), 50)
        self.assertEqual(set(paths.split()) - set(re.findall(r"(?m)^=+ (\S+)$", notices)), set())
        for file, holder in BUNDLED.items():
            self.assertIn(holder, notices.partition(f"/{file}\n")[2].partition("\n-------- ")[0], file)
        self.assertNotIn("GNU GENERAL PUBLIC LICENSE", notices)

    def test_on_a_clean_host(self):
        host = self.installed_in(Host(self, debian()))
        host.sh("sha256sum --check SHA256SUMS")
        host.sh("tail -c 8192 $(command -v flotilla) | grep -caF -e .symtab -e .debug_line", code=1)
        host.try_playground()
        self.check_protocol_and_notices(host)
        host.follow(self.remove)
        self.assertEqual(host.sh("find /usr -path '*flotilla*' -type f"), "")
        host.assert_no_processes()

    def test_man_pages_completions_and_units(self):
        sh = self.installed_in(Host(self, debian(*TOOLS))).sh
        sh("man flotilla", expect="flotilla-playground(1)")
        sh("man flotilla-region-split", expect="--no-wait")
        sh("fish -c 'complete -C \"flotilla region spl\"'", expect="split")
        sh(
            """bash -c '. /usr/share/bash-completion/bash_completion; _completion_loader flotilla
            COMP_WORDS=(flotilla region spl) COMP_CWORD=2; _flotilla flotilla spl region
            echo $COMPREPLY'""",
            expect="split",
        )
        sh(r"""timeout 90 zsh -c 'zmodload zsh/zpty; zpty terminal zsh -f
            zpty -w terminal "autoload compinit; compinit; PS1=ready%%"; zpty -r -m terminal seen "*ready%[^%]*"
            zpty -w -n terminal "$(printf "flotilla region spl\t")"; zpty -r -m terminal seen "*split*"'""")
        units = " ".join(f"{unit}.service" for unit in [*UNITS, "flotilla-node", "flotilla-stores@1-of-2"])
        self.assertEqual(sh(f"systemd-analyze verify {units}"), "")

    def check_node(self, host):
        """One unit serves with the packaged settings. It is left enabled, but stopped."""
        host.follow("Run a node")
        host.sh("systemctl restart flotilla-node && test -d /var/lib/flotilla/node/store")
        eventually(host.sh, "flotilla get greeting", expect="hello")
        self.assertIn("true", eventually(host.fetch, "127.0.0.1:2379", "/health"))
        host.sh("systemctl stop flotilla-node")

    def test_under_systemd(self):
        host = Host(self, debian(*TOOLS), systemd=True)
        sh = host.sh
        eventually(sh, "systemctl is-active multi-user.target")
        self.installed_in(host).assert_no_processes()
        self.check_node(host)
        host.follow("Run separate services", "docs/operate/separate-servers.md")
        eventually(sh, "flotilla status", expect="gateway\t127.0.0.1:23790\trunning")
        for unit in UNITS:
            pid = int(sh(f"systemctl show --value -p MainPID {unit}"))
            sh(f"stat -c %U /proc/{pid}", expect="flotilla")
            # A host cannot exceed the limit that it was given.
            limit = min(65536, int(sh("ulimit -Hn")))
            sh(f"grep 'open files' /proc/{pid}/limits", expect=f" {limit} ")
            sh(f"kill -9 {pid}")
        for unit in UNITS:
            eventually(sh, f"systemctl show -p NRestarts {unit}", expect="NRestarts=1")
        eventually(sh, "flotilla get greeting", expect="hello")
        host.follow("Use TLS", "docs/operate/separate-servers.md")
        eventually(host.fetch, "127.0.0.1:23790", "/readyz")

        sh("echo 'tick_ms = 0' >/etc/flotilla/store-bad.toml; systemctl start --no-block flotilla-store@bad")
        eventually(sh, "systemctl is-failed flotilla-store@bad")
        self.end_services(host)
        host.assert_no_processes()
        self.assertEqual(sh("find /etc/systemd -name 'flotilla*'"), "")
        sh("test -d /var/lib/flotilla/store/db")


class ReleaseWorkflow(TestCase):
    workflow = (CHECKOUT / ".github/workflows/release.yml").read_text()

    def test_it_builds_on_the_debian_of_the_image(self):
        images = dict(re.findall(r"(?m)^ARG (\w+_IMAGE)=(\S+)", (CHECKOUT / "Dockerfile").read_text()))
        self.assertEqual(images, {"BASE_IMAGE": "debian:bookworm-slim", "RUST_IMAGE": "rust:1-bookworm"})
        self.assertEqual(re.findall(r"(?m)^ +container: (\S+)", self.workflow), [images["RUST_IMAGE"]])

    def test_it_packs_the_optimized_binary(self):
        [command] = re.findall(r"(?m)^ +- run: (make .*)", self.workflow)
        # Without the flags of a calling make, which might skip the build.
        steps = run("env", "--unset=MAKEFLAGS", *command.split(), "--dry-run", cwd=CHECKOUT)
        self.assertRegex(steps, r"(?s)scripts/optimize (\S+)\n.*FLOTILLA_BIN=\1/flotilla scripts/dist")


class DebianPackage(Checks, TestCase):
    install, remove = "Install the Debian package", "Remove the package"
    prefix = "/usr"

    def test_lintian_is_quiet(self):
        require("lintian", "lintian", "--version")
        done = attempt("lintian", "--no-cfg", "--allow-root", *packages().glob("*.deb"))
        self.assertEqual((done.returncode, done.stdout), (0, ""), done.stderr)

    def end_services(self, host):
        state = "systemctl show -p MainPID flotilla-store; cat /etc/flotilla/store.toml"
        before = host.sh(f"echo 'tick_ms = 40' >>/etc/flotilla/store.toml; {state}")
        host.sh("dpkg --install flotilla_*.deb")
        self.assertEqual(host.sh(state), before, "an upgrade keeps processes and settings")
        host.follow(self.remove)


class Archive(Checks, TestCase):
    install, remove = "Install the archive", "Remove the archive"
    prefix = "/usr/local"

    def end_services(self, host):
        host.sh(f"systemctl disable --now flotilla-node {' '.join(UNITS)}")
        host.follow(self.remove)
