"""A cluster that the previous release has made with etcd's flags keeps its members, and the way back."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest import TestCase

import etcd_api
from harness import HTTP_ERRORS, Cluster, Server, new_address, new_binary
from polling import wait_until
from previous import binary_of, release_before


class Member(Server):
    """Its address is that for clients."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        super().__init__(cluster, "as-etcd", new_address())
        self.name = name
        self.peer_url = f"http://{new_address()}"

    def configure(self, members: list[Member], state: str) -> None:
        self.options = (
            f"--name={self.name}",
            f"--data-dir={self.directory}",
            f"--listen-client-urls=http://{self.address}",
            f"--advertise-client-urls=http://{self.address}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={','.join(f'{member.name}={member.peer_url}' for member in members)}",
            f"--initial-cluster-state={state}",
        )

    def start(self, binary: Path) -> None:
        self.binary = binary
        self.process = self.cluster.start_service(binary, self.role, *self.options)

    def call(self, method: str, **fields: Any) -> Any:
        """Repeats the call while the members find each other."""
        answers: list[Any] = []

        def has_answered() -> bool:
            try:
                answers.append(etcd_api.call(self.address, method, **fields))
            except HTTP_ERRORS:
                return False
            return True

        wait_until(f"the {self} answers {method}", has_answered)
        return answers[0]

    def listed(self) -> list[Any]:
        return sorted(self.call("cluster/member/list", linearizable=True)["members"], key=lambda member: member["ID"])


class EtcdFlags(TestCase):
    def test_the_members_stay_the_same(self) -> None:
        new = new_binary()
        old = binary_of(release_before(new))
        with ExitStack() as stack:
            cluster = Cluster(stack, new)
            *founders, added = members = [Member(cluster, name) for name in "abcd"]
            for founder in founders:
                founder.configure(founders, "new")
                founder.start(old)
            for founder in founders:
                founder.wait_until_ready()
            founders[0].call("cluster/member/add", peerURLs=[added.peer_url])
            added.configure(members, "existing")
            added.start(old)
            added.wait_until_ready()
            listed = added.listed()
            self.assertCountEqual([member["name"] for member in listed], "abcd")

            written = 0
            for binary in [new, old, new]:
                for member in members:
                    member.restart(binary)
                    member.call("kv/put", key=etcd_api.encode(f"key {written}"))
                    written += 1
                    self.assertEqual(member.listed(), listed)
                    self.assertEqual(len(member.call("kv/range", **etcd_api.ALL_KEYS)["kvs"]), written)

            cluster.endpoints = added.peer_url
            cluster.wait_for_upgrade_state("unfinished")
            cluster.run("upgrade", "finish", "--yes")
            self.assertEqual(len(added.call("kv/range", **etcd_api.ALL_KEYS)["kvs"]), written)
