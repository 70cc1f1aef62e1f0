"""The Debian package and the archive, installed, used and removed as docs/installing.md says."""

from unittest import TestCase

from harness import Container, base_image, eventually, image_with, packages, require

UNITS = ["flotilla-scheduler", "flotilla-store", "flotilla-store@2", "flotilla-store@3"]
# Not --privileged: this systemd sees only its own cgroups, and cannot set up the machine's devices.
SYSTEMD_OPTIONS = ["--network=none", "--cap-add=SYS_ADMIN", "--cgroupns=private", "--tmpfs=/run",
                   "--env=container=docker"]
SYSTEMD = ["sh", "-c", 'umount -R /sys/fs/cgroup && exec /lib/systemd/systemd "$@"', "-",
           "systemd.mask=systemd-binfmt.service", "systemd.mask=systemd-sysctl.service", "systemd.mask=timers.target"]


def tools_image():
    return image_with("tools", "systemd man-db bash-completion zsh fish")


class Checks:
    """What holds for both. `install` and `remove` are headings of the manual."""

    def installed_in(self, container):
        container.copy(packages(), ".")
        container.follow(self.install)
        return container

    def test_in_a_clean_container(self):
        container = self.installed_in(Container(self, base_image()))
        container.sh("sha256sum --check SHA256SUMS")
        container.sh("tail -c 8192 $(command -v flotilla) | grep -caF -e .symtab -e .debug_line", code=1)
        container.try_playground()
        container.follow(self.remove)
        self.assertEqual(container.sh("find /usr -path '*flotilla*' -type f"), "")
        container.assert_no_processes()

    def test_man_pages_completions_and_units(self):
        sh = self.installed_in(Container(self, tools_image())).sh
        sh("man flotilla", expect="flotilla-playground(1)")
        sh("man flotilla-region-split", expect="--no-wait")
        sh("fish -c 'complete -C \"flotilla region spl\"'", expect="split")
        sh("""bash -c '. /usr/share/bash-completion/bash_completion; _completion_loader flotilla
            COMP_WORDS=(flotilla region spl) COMP_CWORD=2; _flotilla flotilla spl region
            echo $COMPREPLY'""", expect="split")
        sh(r"""timeout 90 zsh -c 'zmodload zsh/zpty; zpty terminal zsh -f
            zpty -w terminal "autoload compinit; compinit; PS1=ready%%"; zpty -r -m terminal seen "*ready%[^%]*"
            zpty -w -n terminal "$(printf "flotilla region spl\t")"; zpty -r -m terminal seen "*split*"'""")
        self.assertEqual(sh(f"systemd-analyze verify {' '.join(f'{unit}.service' for unit in UNITS)}"), "")

    def test_under_systemd(self):
        image = tools_image()
        require("a Docker in which systemd starts",
                "docker", "run", "--rm", *SYSTEMD_OPTIONS, image, *SYSTEMD, "--unit=exit.target")
        container = Container(self, image, SYSTEMD_OPTIONS, SYSTEMD)
        sh = container.sh
        eventually(lambda: sh("systemctl is-active multi-user.target"))
        self.installed_in(container).assert_no_processes()
        container.follow("Run it with systemd")
        for unit in UNITS:
            pid = int(sh(f"systemctl show --value -p MainPID {unit}"))
            sh(f"stat -c %U /proc/{pid}", expect="flotilla")
            # A container cannot exceed the limit that it was given.
            limit = min(65536, int(sh("ulimit -Hn")))
            sh(f"grep 'open files' /proc/{pid}/limits", expect=f" {limit} ")
            sh(f"kill -9 {pid}")
        for unit in UNITS:
            eventually(lambda: sh(f"systemctl show -p NRestarts {unit}", expect="NRestarts=1"))
        eventually(lambda: sh("flotilla get greeting", expect="hello"))
        container.follow("Use TLS")

        sh("echo 'tick_ms = 0' >/etc/flotilla/store-bad.toml; systemctl start --no-block flotilla-store@bad")
        eventually(lambda: sh("systemctl is-failed flotilla-store@bad"))
        self.end_services(container)
        container.assert_no_processes()
        self.assertEqual(sh("find /etc/systemd -name 'flotilla*'"), "")
        sh("test -d /var/lib/flotilla/store/db")


class DebianPackage(Checks, TestCase):
    install, remove = "Install the Debian package", "Remove the package"

    def end_services(self, container):
        state = "systemctl show -p MainPID flotilla-store; cat /etc/flotilla/store.toml"
        before = container.sh(f"echo 'tick_ms = 40' >>/etc/flotilla/store.toml; {state}")
        container.sh("dpkg --install flotilla_*.deb")
        self.assertEqual(container.sh(state), before, "an upgrade keeps processes and settings")
        container.follow(self.remove)


class Archive(Checks, TestCase):
    install, remove = "Install the archive", "Remove the archive"

    def end_services(self, container):
        container.sh(f"systemctl disable --now {' '.join(UNITS)}")
        container.follow(self.remove)
