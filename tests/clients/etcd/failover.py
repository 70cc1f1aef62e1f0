"""Patroni runs two PostgreSQL servers on three nodes, with a password and in JSON, while machines lose their power."""

import json
import os
import shutil
import sys
import tempfile
import time
import unittest
from pathlib import Path

from go_tests import HERE, etcd_tools
from harness import IS_LONG, eventually
from machines import LabError, running_lab
from toolchains import cached, require, run, skip_without

# Patroni requires that `ttl` covers one loop and two timeouts.
TIMES = {"ttl": 24, "loop_wait": 2, "retry_timeout": 10}
# PostgreSQL does not run as root, and another user may be unable to read the caller's Python.
PYTHON = "/usr/bin/python3"
LOGIN = {"username": "patroni", "password": "secret"}


def install_patroni():
    requirements = HERE / "patroni/requirements.txt"
    install = [sys.executable, "-m", "pip", f"--python={PYTHON}", "install", "-r", requirements, "--target"]
    return cached(requirements, lambda path: run(*install, path), run(PYTHON, "--version"))


class Patroni(unittest.TestCase):
    def setUp(self):
        skip_without("--long", IS_LONG)
        self.postgres = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
        skip_without("root", os.geteuid() == 0)
        require("Debian's postgresql", self.postgres)
        self.files = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="flotilla-test-")))
        shutil.chown(self.files, "nobody")
        shutil.copytree(install_patroni(), self.files / "libraries")
        self.lab = self.enterContext(running_lab(["a", "b", "c", "first", "second"], self.files))
        self.lab.set_round_trip(milliseconds=2)
        *self.nodes, self.first, self.second = self.lab.machines

    def run_program(self, *command):
        try:
            return self.second.run(command).strip()
        except LabError as error:
            raise AssertionError(error) from error

    def etcdctl(self, node, line):
        return self.run_program(etcd_tools().etcdctl, f"--endpoints={node.address}:2379", *line.split())

    def sql(self, server, statement):
        return self.run_program(self.postgres / "psql", "-h", server.address, "-U", "postgres", "-Atc", statement)

    def expect(self, server, query, answer):
        self.assertEqual(self.sql(server, query), answer)

    def start_node(self, node):
        variables = [
            f"ETCD_NAME={node.name}",
            f"ETCD_DATA_DIR={self.files / node.name}",
            "ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380",
            "ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379",
            f"ETCD_ADVERTISE_CLIENT_URLS=http://{node.address}:2379",
            f"ETCD_INITIAL_ADVERTISE_PEER_URLS=http://{node.address}:2380",
            f"ETCD_INITIAL_CLUSTER={','.join(f'{each.name}=http://{each.address}:2380' for each in self.nodes)}",
        ]
        node.start("etcd", ["env", *variables, os.environ["FLOTILLA_BIN"], "as-etcd"])

    def start_patroni(self, server):
        config = {
            "scope": "test",
            "name": server.name,
            "restapi": dict.fromkeys(["listen", "connect_address"], f"{server.address}:8008"),
            "etcd3": {"hosts": [f"{node.address}:2379" for node in self.nodes], **LOGIN},
            "bootstrap": {"dcs": TIMES},
            "watchdog": {"mode": "off"},
            "postgresql": {
                **dict.fromkeys(["listen", "connect_address"], f"{server.address}:5432"),
                "bin_dir": str(self.postgres),
                "data_dir": str(self.files / server.name),
                "pgpass": str(self.files / f"{server.name}.pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "copier"}},
                "pg_hba": ["host all,replication all all trust"],
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
            },
        }
        file = self.files / f"{server.name}.yml"
        file.write_text(json.dumps(config))
        # PostgreSQL leaves the process group, but it ends with its namespace.
        contained = ["unshare", "--pid", "--ipc", "--kill-child", "--mount-proc", f"--wd={self.files}"]
        as_nobody = ["sh", "-c", 'setpriv --reuid=nobody --regid=nogroup --clear-groups "$@"; exit', "sh"]
        patroni = ["env", f"PYTHONPATH={self.files}/libraries", PYTHON, "-m", "patroni", file]
        return server.start("patroni", [*contained, *as_nobody, *patroni])

    def test_only_the_loss_of_the_primary_causes_a_failover(self):
        for node in self.nodes:
            self.start_node(node)
        eventually(self.etcdctl, self.nodes[0], "endpoint health")
        for line in [
            "user add root:other",
            "user add patroni:secret",
            "role add patroni",
            "role grant-permission patroni --prefix readwrite /service/",
            "user grant-role patroni patroni",
            "auth enable",
        ]:
            self.etcdctl(self.nodes[0], line)
        primary = self.start_patroni(self.first)
        eventually(self.sql, self.first, "create table rows (node text)")
        self.start_patroni(self.second)
        eventually(self.expect, self.second, "select pg_is_in_recovery()", "t")
        started = self.sql(self.first, "select pg_postmaster_start_time()")

        for node in self.nodes:
            self.lab.power_off(node)
            time.sleep(TIMES["ttl"] + 2 * TIMES["loop_wait"])
            self.assertNotIn("demot", primary.log.read_text())
            self.expect(self.first, "select pg_postmaster_start_time()", started)
            self.expect(self.second, "select pg_is_in_recovery()", "t")
            self.sql(self.first, f"insert into rows values ('{node.name}')")
            self.lab.power_on(node)
            self.start_node(node)
            eventually(self.etcdctl, node, "--user=root:other endpoint health")

        eventually(self.expect, self.second, "select count(*) from rows", "3")
        lost = self.lab.power_off(self.first)
        eventually(self.sql, self.second, "insert into rows values ('none')")
        print(f"the replica takes writes {time.monotonic() - lost:.0f} s after the power-off; ttl: {TIMES['ttl']} s")
