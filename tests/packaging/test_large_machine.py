"""Several stores on one machine, from the unit `flotilla-stores@`, as docs/operate/separate-servers.md says."""

import json
from unittest import TestCase

from harness import eventually, packages
from host import TOOLS, Host, debian

DATA = "/var/lib/flotilla/stores"


class LargeMachine(TestCase):
    def listed(self, noun: str) -> list[dict]:
        return json.loads(self.host.sh(f"flotilla {noun} ls -o json 2>/dev/null"))

    def check_store(self, number: int, count: int) -> str:
        """Checks the port, directory, labels and disk share of a store. Returns its id."""
        self.host.sh(f"systemctl is-active flotilla-stores@{number}-of-{count} && test -d {DATA}/{number}/db")
        stores = [store for store in self.listed("store") if store["address"] == f"127.0.0.1:{20160 + number}"]
        self.assertEqual([store["labels"] for store in stores], [{"zone": "a", "host": "large"}])
        disk_bytes = int(self.host.sh(f"df -B1 --output=size {DATA} | tail -1"))
        self.assertEqual(int(stores[0]["capacity_bytes"]), disk_bytes // count)
        return stores[0]["id"]

    def check_copies(self, expected_hosts: list[str]) -> None:
        hosts = {store["id"]: store["labels"]["host"] for store in self.listed("store")}
        regions = self.listed("region")
        self.assertTrue(regions)
        for region in regions:
            self.assertCountEqual([hosts.get(peer["store"]) for peer in region["peers"]], expected_hosts)

    def start_stores_of(self, name: str) -> None:
        """Starts two stores whose label says that they are on another host."""
        flags = f"--addr 127.0.0.1:0 --data-dir /srv/{name} --labels zone=a,host={name} --reserve-disk-bytes 0"
        for number in [1, 2]:
            self.host.sh(f"systemd-run --unit other-{name}{number} flotilla store {flags} --instance {number}-of-2")

    def test_stores_divide_a_machine_and_copies_spread_over_hosts(self) -> None:
        self.host = Host(self, debian(*TOOLS), "large", systemd=True)
        sh = self.host.sh
        eventually(sh, "systemctl is-active multi-user.target")
        self.host.copy(packages(), ".")
        self.host.follow("Install the Debian package")
        # The host's disk is in memory.
        sh("echo 'reserve_disk_bytes = 0' >>/etc/flotilla/stores.toml")
        self.host.follow("Run stores on a large machine", "docs/operate/separate-servers.md")
        ids = [eventually(self.check_store, number, 3) for number in [1, 2, 3]]
        sh("systemctl show -p CPUWeight flotilla-stores@1-of-3", expect="=100")
        eventually(self.check_copies, ["large"] * 3)

        sh("systemctl disable --now flotilla-stores@1-of-3 && systemctl enable --now flotilla-stores@1-of-4")
        self.assertEqual(eventually(self.check_store, 1, 4), ids[0])
        sh("systemctl start --no-block flotilla-stores@5-of-4")
        eventually(sh, "systemctl is-failed flotilla-stores@5-of-4")

        self.start_stores_of("b")
        self.start_stores_of("c")
        eventually(self.check_copies, ["large", "b", "c"])

        sh("systemctl stop 'other-*'")
        self.host.follow("Remove the package")
        self.host.assert_no_processes()
        self.assertEqual(sh("find /etc/systemd -name 'flotilla*'"), "")
