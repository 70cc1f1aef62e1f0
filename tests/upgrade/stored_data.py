"""Writes small data directories with the binary of a release, and opens those of all releases with the current one.

The folder `data` has an archive for each release, with one folder for each cluster. That holds `data`, the directory of
a playground or a node, and `expected.json`, which is what the release itself has read from it. No archive has a
token, because the data do not depend on it.
"""

import json
import shutil
import tarfile
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest import TestCase

import etcd_api
import keys_api
from harness import Cluster, new_address, new_binary, stop
from previous import binary_of, version_of
from releases import RELEASES, Release

ARCHIVES = Path(__file__).resolve().parent / "data"
VERSIONS_WITHOUT_ARCHIVE = ["0.1.1", "0.1.2", "0.1.3"]
CENTURY_SECONDS = 100 * 365 * 86_400
# This is the longest time for which old versions can be kept.
DECADE_SECONDS = CENTURY_SECONDS // 10
# Without this option, a gateway would compact the old revisions by their age.
KEEP_HISTORY = "--history-ms=0"
EXPORTS = {"raw": ["export"], "transactional": ["export", "--txn"]}


def archive_of(release: Release) -> Path:
    return ARCHIVES / f"{release.name}.tar.xz"


def export(cluster: Cluster, kind: str) -> list[dict[str, str]]:
    """The keys and values, without the times to live, which change from one export to the next."""
    pairs = map(json.loads, cluster.run(*EXPORTS[kind]).splitlines())
    return [{name: text for name, text in pair.items() if name != "ttl_seconds"} for pair in pairs]


def write_playground(cluster: Cluster, data: Path) -> dict[str, Any]:
    playground = cluster.start_playground(data, schedulers=3, stores=3)
    for space in [[], ["--txn"]]:
        cluster.run("mput", *(word for number in range(300) for word in [f"key/{number:03}", str(number)]), *space)
        cluster.run("region", "split", "key/150", *space)
    # The keys above are then in RocksDB's tables, and the changes below only in its log.
    cluster.run("compact")
    for space in [[], ["--txn"]]:
        cluster.run("put", "key/001", "long" * 500, *space)
        cluster.run("put", "--hex", b"binary\x00\xff".hex(), "00fe", *space)
        cluster.run("del", "key/002", *space)
        cluster.run("del-range", "--yes", "--prefix=key/21", *space)
    cluster.run("put", "expiring", "value", f"--ttl={CENTURY_SECONDS}")
    expected = {kind: export(cluster, kind) for kind in EXPORTS}
    stop(playground)
    return expected


def write_node(cluster: Cluster, data: Path) -> dict[str, Any]:
    node = cluster.add("node", new_address(), KEEP_HISTORY)
    node.directory = data
    cluster.start(cluster.client)
    cluster.run("put", "raw", "value")
    lease = int(etcd_api.call(node.address, "lease/grant", TTL=CENTURY_SECONDS)["ID"])
    etcd_api.put(node.address, "leased", "value", lease)
    revisions = []
    for number in range(20):
        size = etcd_api.LARGE_VALUE_BYTES if number % 2 else 10
        revisions.append(etcd_api.put(node.address, f"key/{number % 7}", str(number).ljust(size, ".")))
    etcd_api.call(node.address, "kv/deleterange", key=etcd_api.encode("key/3"))
    history = {revision: etcd_api.read_all(node.address, revision) for revision in [0, *revisions[::5]]}
    expected = {"raw": export(cluster, "raw"), "etcd": history}
    node.stop()
    return expected


def write_node_with_token(cluster: Cluster, data: Path) -> dict[str, Any]:
    cluster.use_new_token(cluster.client)
    node = cluster.add("node", new_address())
    node.directory = data
    cluster.start(cluster.client)
    cluster.run("cert", "revoke", "former")
    cluster.run("config", "set", f"gc_life_ms={DECADE_SECONDS * 1000}")
    kept_until = int(time.time()) + DECADE_SECONDS - 86_400
    commits = []
    for number, value in enumerate(["short", "long" * 500, ""]):
        put = {"put": {"key": f"orders/{number}", "value": value}}
        commit = keys_api.commit_request(node.address, put, {"add": {"key": "orders/count", "amount": 1}})
        commits.append({"request": commit, "version": keys_api.call(node.address, "commit", commit)["version"]})
    rows = keys_api.rows(node.address, "orders/")
    node.stop()
    return {"revoked": ["former"], "orders": rows, "commits": commits, "commits_kept_until": kept_until}


def portable(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leaves out owners, times, and the logs for people, which name the paths of a machine."""
    path = Path(entry.name)
    is_log = path.name.startswith("LOG") or (path.suffix == ".log" and path.parent.name != "db")
    entry.uid = entry.gid = entry.mtime = 0
    entry.uname = entry.gname = ""
    return None if is_log else entry


def pack(clusters: Path, release: Release) -> None:
    with tarfile.open(archive_of(release), "w:xz") as archive:
        archive.add(clusters, ".", filter=portable)


def write_archive(release: Release) -> None:
    assert not archive_of(release).exists(), f"release {release.name} has its data already"
    with tempfile.TemporaryDirectory() as clusters, ExitStack() as stack:
        writers = {"playground": write_playground, "node": write_node, "token": write_node_with_token}
        for name, write in writers.items():
            folder = Path(clusters, name)
            expected = write(Cluster(stack, binary_of(release)), folder / "data")
            (folder / "expected.json").write_text(json.dumps(expected))
        pack(Path(clusters), release)
    print(f"wrote {archive_of(release)}")


def start_on(cluster: Cluster, data: Path, has_gateway: bool) -> None:
    if (data / "store").exists():
        cluster.add("node", new_address(), KEEP_HISTORY).directory = data
    else:
        schedulers = len(list(data.glob("scheduler-*/db")))
        stores = len(list(data.glob("store-*/db")))
        cluster.start_playground(data, schedulers, stores)
        if has_gateway:
            cluster.add("etcd", new_address(), f"--schedulers={cluster.endpoints}", KEEP_HISTORY)
    cluster.start(cluster.client)


class StoredData(TestCase):
    def test_the_data_of_each_release_open(self) -> None:
        for release in RELEASES:
            if release.version in VERSIONS_WITHOUT_ARCHIVE:
                continue
            self.assertTrue(archive_of(release).exists(), f"{release.name} has no data: run `make release-data`")
            clusters = Path(tempfile.mkdtemp(prefix="flotilla-upgrade-"))
            self.addCleanup(shutil.rmtree, clusters)
            shutil.unpack_archive(archive_of(release), clusters)
            for folder in sorted(clusters.iterdir()):
                with self.subTest(f"{release.name}, {folder.name}"), ExitStack() as stack:
                    self.open_and_finish(Cluster(stack, new_binary()), folder)

    def open_and_finish(self, cluster: Cluster, folder: Path) -> None:
        expected = json.loads((folder / "expected.json").read_text())
        if "revoked" in expected:
            cluster.use_new_token(cluster.client)
        start_on(cluster, folder / "data", has_gateway="etcd" in expected)
        self.compare(cluster, expected)

        cluster.wait_for_upgrade_state("unfinished", "finished")
        cluster.run("upgrade", "finish", "--yes")
        self.assertEqual(cluster.json("upgrade", "status")["cluster_version"], version_of(cluster.client))
        self.compare(cluster, expected)

        cluster.run("put", "new", "value")
        cluster.run("put", "new", "value", "--txn")
        for gateway in cluster.gateways():
            etcd_api.put(gateway, "new", "value")

    def compare(self, cluster: Cluster, expected: dict[str, Any]) -> None:
        for kind in EXPORTS.keys() & expected.keys():
            # The two oldest archives have a key that expires within some years, and so is not compared.
            lasting = [pair for pair in export(cluster, kind) if pair.get("key") not in expected.get("expiring", [])]
            self.assertTrue(lasting == expected[kind], f"the {kind} data differ from expected.json")
        for revision, pairs in expected.get("etcd", {}).items():
            self.assertEqual(etcd_api.read_all(cluster.gateways()[0], int(revision)), pairs, f"revision {revision}")
        if "orders" in expected:
            self.compare_api(cluster, expected)

    def compare_api(self, cluster: Cluster, expected: dict[str, Any]) -> None:
        node = cluster.servers[0].address
        self.assertEqual(keys_api.rows(node, "orders/"), expected["orders"])
        # A repeated commit is recognized by its stored id, until garbage collection removes that.
        if time.time() < expected["commits_kept_until"]:
            for commit in expected["commits"]:
                self.assertEqual(keys_api.call(node, "commit", commit["request"])["version"], commit["version"])
        self.assertTrue(keys_api.admits(node, cluster.certificate("other", cluster.client)))
        for name in expected["revoked"]:
            self.assertFalse(keys_api.admits(node, cluster.certificate(name, cluster.client)), name)
