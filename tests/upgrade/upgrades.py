"""Clusters go from the previous release to this one and back. After the finish, the previous release is refused."""

import hashlib
import itertools
import os
import shutil
import ssl
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from unittest import TestCase

import keys_api
from commands import STEP_SECONDS_MAX
from harness import Cluster, Server, new_address, new_binary
from load import Load
from polling import wait_until
from previous import binary_of, release_before, version_of
from releases import RELEASES
from stored_data import archive_of

FINISH_AFTER_SECONDS = 2
SPLIT_KEYS_MAX = 250


def digests(directory: Path) -> dict[Path, str]:
    return {file: hashlib.sha256(file.read_bytes()).hexdigest() for file in directory.rglob("*") if file.is_file()}


def add_idle_regions(cluster: Cluster, count: int) -> None:
    """Splits off regions below the keys of the load, and keeps them from being merged."""
    if count:
        cluster.run("config", "set", "merge_schedule_limit=0")
    keys = [f"--at=idle/{number:07}" for number in range(count)]
    for start in range(0, count, SPLIT_KEYS_MAX):
        cluster.run("region", "split", *keys[start : start + SPLIT_KEYS_MAX])


class Upgrades(TestCase):
    def setUp(self) -> None:
        self.new = new_binary()
        self.old = binary_of(release_before(self.new))
        self.began = time.monotonic()
        self.revoked: list[ssl.SSLContext] = []

    def test_nodes_under_load(self) -> None:
        self.go_up_back_and_up(Cluster.add_nodes)

    def test_nodes_with_a_token_under_load(self) -> None:
        def add_servers(cluster: Cluster) -> None:
            cluster.use_new_token(self.old)
            cluster.add_nodes()

        self.go_up_back_and_up(add_servers)

    def test_separate_processes_under_load(self) -> None:
        self.go_up_back_and_up(Cluster.add_separate_processes)

    def test_a_new_cluster_refuses_the_previous_release(self) -> None:
        for add_servers in [Cluster.add_nodes, Cluster.add_separate_processes]:
            with self.subTest(add_servers.__name__), ExitStack() as stack:
                cluster = Cluster(stack, self.new)
                add_servers(cluster)
                cluster.start(self.new)
                cluster.run("put", "key", "value")
                self.check_finished(cluster)
                self.assertEqual(cluster.run("get", "key", "--output=raw"), "value")

    def test_an_upgrade_finishes_by_itself(self) -> None:
        with ExitStack() as stack:
            cluster = Cluster(stack, self.new)
            scheduler = cluster.add("scheduler", new_address(), "--initial-stores=1")
            store = cluster.add("store", new_address(), f"--schedulers={cluster.endpoints}")
            cluster.start(self.old)
            cluster.run("put", "key", "value")
            scheduler.restart(self.new)
            finish_soon = f"upgrade_finish_after_ms={FINISH_AFTER_SECONDS * 1000}"

            # The time does not count while an old server is left.
            cluster.run("config", "set", finish_soon)
            self.check_state_lasts(cluster, "mixed")

            # The previous release must still open the directory.
            scheduler.restart(self.old)
            scheduler.restart(self.new)

            cluster.run("config", "set", "upgrade_finish_after_ms=0")
            store.restart(self.new)
            self.check_state_lasts(cluster, "unfinished")

            cluster.run("config", "set", finish_soon)
            self.check_finished(cluster)

    def test_a_cluster_before_the_previous_release_needs_a_stop_of_all_servers(self) -> None:
        with ExitStack() as stack:
            cluster = Cluster(stack, self.new)
            older = RELEASES[RELEASES.index(release_before(self.new)) + 1]
            shutil.unpack_archive(archive_of(older), cluster.directory)
            data = cluster.directory / "node/data"
            name = (data / "name").read_text().strip()
            scheduler = cluster.add("scheduler", new_address(), f"--name={name}")
            store = cluster.add("store", new_address(), f"--schedulers={cluster.endpoints}")
            for server in cluster.servers:
                server.directory = data / server.role
            cluster.start(self.old)

            for server in [store, scheduler]:
                server.stop()
                server.start(self.new)
                self.assertGreater(server.process.child.wait(STEP_SECONDS_MAX), 0)
                self.assertIn(f"this cluster has version {older.version}", server.process.stderr())
                server.start(self.old)
                server.wait_until_ready()

            scheduler.stop()
            store.stop()
            cluster.start(self.new)
            wait_until(
                "the cluster has the version of the previous release",
                lambda: cluster.json("upgrade", "status")["cluster_version"] == version_of(self.old),
            )
            store.restart(self.old)
            self.check_state(cluster, "mixed")
            self.assertEqual(cluster.run("get", "raw", "--output=raw"), "value")

    def go_up_back_and_up(self, add_servers: Callable[[Cluster], None]) -> None:
        with ExitStack() as stack:
            cluster = Cluster(stack, self.new)
            add_servers(cluster)
            cluster.start(self.old)
            add_idle_regions(cluster, int(os.environ.get("REGIONS") or 0))
            load = Load(cluster, self.old)
            load.check_progress()
            stores_first = cluster.with_role("node", "store", "scheduler", "etcd")
            stores_last = stores_first[::-1]

            self.roll(load, stores_first, self.new, split_at="5")
            self.check_state(cluster, "unfinished")
            self.roll(load, stores_first, self.old, split_at="2")
            self.roll(load, stores_last, self.new, split_at="8")
            self.check_state(cluster, "unfinished")

            self.report("finish")
            cluster.run("upgrade", "finish", "--yes")
            self.assertEqual(cluster.json("upgrade", "status")["cluster_version"], version_of(self.new))
            load.check_progress()
            self.check_finished(cluster)
            load.check_progress()
            self.report("compare the data and the backup\n")
            load.finish()

    def report(self, step: str) -> None:
        print(f"\n  {time.monotonic() - self.began:3.0f} s: {step}", end="", flush=True)

    def roll(self, load: Load, order: list[Server], binary: Path, split_at: str) -> None:
        """Restarts the servers with `binary`, and then the backup process."""
        cluster = load.cluster
        for server in order:
            self.report(f"the {server} goes to {version_of(binary)}")
            server.restart(binary)
            load.check_progress()
            same_role = [other for other in order if other.role == server.role]
            if server is same_role[0]:
                # This role now has both versions, and a server of each is killed.
                if server.role in ["node", "store"]:
                    cluster.run("region", "split", f"raw/{split_at}")
                    cluster.run("region", "split", f"left/{split_at}", "--txn")
                self.kill(load, server)
                self.kill(load, same_role[-1])
                load.holder.grant()
                if cluster.tls:
                    self.revoke_a_name(cluster, binary)
            if binary == self.new and server is not order[-1]:
                self.check_finish_is_refused(cluster)
        self.check_revoked(cluster)
        load.backup.restart(binary)

    def revoke_a_name(self, cluster: Cluster, binary: Path) -> None:
        """Servers of both versions first admit a certificate from `binary`, and then refuse it."""
        name = f"former-{len(self.revoked)}"
        tls = cluster.certificate(name, binary)
        for server in cluster.servers:
            wait_until(f"the {server} admits {name}", partial(keys_api.admits, server.address, tls))
        cluster.attempt("cert", "revoke", name, binary=binary).ends()
        self.revoked.append(tls)
        wait_until(
            f"all servers refuse {name}",
            lambda: not any(keys_api.admits(server.address, tls) for server in cluster.servers),
        )

    def check_revoked(self, cluster: Cluster) -> None:
        for server, tls in itertools.product(cluster.servers, self.revoked):
            self.assertFalse(keys_api.admits(server.address, tls), f"the {server} admits a revoked name")

    def kill(self, load: Load, server: Server) -> None:
        self.report(f"kill -9 of the {server}, at {version_of(server.binary)}")
        self.assertTrue(server.process.is_running(), f"the {server} has ended by itself")
        server.process.kill()
        load.check_progress()
        server.start(server.binary)
        server.wait_until_ready()

    def check_state(self, cluster: Cluster, state: str) -> None:
        status = cluster.wait_for_upgrade_state(state)
        self.assertEqual(status["cluster_version"], version_of(self.new if state == "finished" else self.old))
        self.assertGreaterEqual(len(status["servers"]), len(cluster.servers), status)
        are_all_new = all(server["version"] == version_of(self.new) for server in status["servers"])
        self.assertEqual(are_all_new, state != "mixed", status)

    def check_state_lasts(self, cluster: Cluster, state: str) -> None:
        self.check_state(cluster, state)
        time.sleep(3 * FINISH_AFTER_SECONDS)
        self.check_state(cluster, state)

    def check_finish_is_refused(self, cluster: Cluster) -> None:
        self.check_state(cluster, "mixed")
        finish = cluster.attempt("upgrade", "finish", "--yes")
        self.assertNotEqual(finish.child.returncode, 0, "the upgrade has finished beside old servers")
        for server in cluster.servers:
            if server.binary == self.old:
                self.assertIn(server.address, finish.stderr())

    def check_finished(self, cluster: Cluster) -> None:
        self.check_state(cluster, "finished")
        for server in cluster.with_role("node", "store", "scheduler"):
            self.check_directory_is_refused(server)
        for role in ["store", "etcd"]:
            self.check_cannot_join(cluster, role)
        self.check_state(cluster, "finished")

    def check_directory_is_refused(self, server: Server) -> None:
        server.stop()
        before = digests(server.directory)
        server.start(self.old)
        self.assertGreater(server.process.child.wait(STEP_SECONDS_MAX), 0)
        self.assertEqual(digests(server.directory), before, f"the old binary has changed files of the {server}")
        server.start(self.new)
        server.wait_until_ready()

    def check_cannot_join(self, cluster: Cluster, role: str) -> None:
        server = Server(cluster, role, new_address(), f"--schedulers={cluster.endpoints}")
        server.start(self.old)
        needed_version = version_of(self.new)

        def is_refused() -> bool:
            self.assertFalse(server.is_ready(), f"the old {server} serves")
            return needed_version in server.process.stderr()

        wait_until(f"the old {server} logs which version it needs", is_refused)
        self.assertFalse(server.is_ready(), f"the old {server} serves")
        self.assertNotIn(server.address, cluster.run("store", "ls") + cluster.run("upgrade", "status"))
        server.process.kill()
