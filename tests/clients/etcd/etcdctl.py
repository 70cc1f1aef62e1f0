"""etcd's command line against two gateways."""

import base64
import contextlib
import json
import select
import signal
import subprocess
import unittest

from harness import STEP_SECONDS_MAX, Playground, environment, eventually
from toolchains import kubernetes_programs


class Etcdctl(unittest.TestCase):
    """A command goes to the first gateway, unless it has `via=1`."""

    @classmethod
    def setUpClass(cls):
        cls.program = kubernetes_programs() / "etcdctl"
        cls.cluster = Playground()
        cls.addClassCleanup(cls.cluster.stop)

    def command(self, line, via):
        timeouts = [f"--{kind}-timeout={STEP_SECONDS_MAX}s" for kind in ["dial", "command"]]
        # With a scheme, `endpoint status` of etcdctl 3.4 sends an invalid authority.
        address = self.cluster.etcd_endpoints[via]
        return [self.program, f"--endpoints={address}", *timeouts, *line.split()]

    def etcdctl(self, line, via=0, stdin="", fails=False):
        options = {"text": True, "capture_output": True, "timeout": STEP_SECONDS_MAX, "env": environment()}
        done = subprocess.run(self.command(line, via), input=stdin, check=False, **options)
        self.assertEqual(done.returncode != 0, fails, f"{line}: {done.stdout}{done.stderr}")
        return done.stderr if fails else done.stdout

    def expect(self, line, words, **options):
        self.assertEqual(self.etcdctl(line, **options).split(), words.split())

    def json(self, line, via=0):
        return json.loads(self.etcdctl(f"{line} --write-out=json", via))

    def put(self, key, value):
        return self.json(f"put {key} {value}")["header"]["revision"]

    @contextlib.contextmanager
    def running(self, line, via=0):
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE}
        with subprocess.Popen(self.command(line, via), env=environment(), bufsize=0, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    def lines(self, process, count):
        lines = []
        for _ in range(count):
            self.assertTrue(select.select([process.stdout], [], [], STEP_SECONDS_MAX)[0], f"no line follows {lines}")
            lines.append(process.stdout.readline().decode().strip())
        return lines

    def test_put_get_and_delete(self):
        first = self.put("kv/a", "1")
        self.put("kv/b", "2")
        self.expect("put kv/a 3 --prev-kv", "OK kv/a 1", via=1)
        self.expect("get kv/ --prefix", "kv/a 3 kv/b 2")
        self.expect("get kv/ --prefix --sort-by=MODIFY --limit=1 --keys-only", "kv/b")
        self.expect(f"get kv/ --prefix --rev={first}", "kv/a 1", via=1)
        [row] = self.json("get kv/a")["kvs"]
        self.assertEqual((row["create_revision"], row["mod_revision"], row["version"]), (first, first + 2, 2))
        self.expect("del kv/ --prefix", "2")
        self.expect("get kv/ --prefix", "", via=1)

    def test_txn(self):
        self.put("txn", "old")
        swap = 'value("txn") = "old"\n\nput txn new\n\nget txn\n\n'
        self.expect("txn", "SUCCESS OK", stdin=swap)
        self.expect("txn", "FAILURE txn new", stdin=swap, via=1)

    def test_watch(self):
        revision = self.put("watch/a", "1")
        with self.running(f"watch watch/ --prefix --prev-kv --rev={revision}", via=1) as watch:
            self.assertEqual(self.lines(watch, 3), ["PUT", "watch/a", "1"])
            self.put("unwatched", "2")
            self.expect("del watch/a", "1")
            self.assertEqual(self.lines(watch, 5), ["DELETE", "watch/a", "1", "watch/a", ""])

    def test_lease(self):
        lease = self.etcdctl("lease grant 600").split()[1]
        self.expect(f"put leased 1 --lease={lease}", "OK", via=1)
        self.assertIn(lease, self.etcdctl("lease list").split())
        self.assertIn("TTL(600)", self.etcdctl(f"lease keep-alive --once {lease}", via=1))
        self.assertRegex(self.etcdctl(f"lease timetolive {lease} --keys"), r"TTL\(600s\).*keys\(\[leased\]\)")
        self.etcdctl(f"lease revoke {lease}")
        self.expect("get leased", "", via=1)
        self.assertIn("requested lease not found", self.etcdctl(f"put leased 1 --lease={lease}", fails=True))

    def test_a_lease_expires(self):
        # On a busy machine, the lease can expire before the put.
        eventually(lambda: self.etcdctl(f"put expiring 1 --lease={self.etcdctl('lease grant 2').split()[1]}"))
        eventually(self.expect, "get expiring", "")

    def check_succession(self, name, first_line, second_line, line_count):
        """The second command waits for the first. Returns what both print when they have won."""

        def queue(length):
            rows = self.json(f"get {name}/ --prefix --sort-by=CREATE").get("kvs", [])
            self.assertEqual(len(rows), length)
            return [base64.b64decode(row["key"]).decode() for row in rows]

        with self.running(first_line) as first:
            first_output = self.lines(first, line_count)
            with self.running(second_line, via=1) as second:
                keys = eventually(queue, 2)
                self.assertFalse(select.select([second.stdout], [], [], 0.5)[0], "both have won")
                first.send_signal(signal.SIGINT)
                second_output = self.lines(second, line_count)
                self.assertEqual([first_output[0], second_output[0]], keys)
                self.assertEqual(queue(1), keys[1:])
        return first_output, second_output

    def test_lock(self):
        self.check_succession("mutex", "lock mutex --ttl=600", "lock mutex --ttl=600", 1)

    def test_elect(self):
        first, second = self.check_succession("office", "elect office one", "elect office two", 2)
        self.assertEqual([first[1], second[1]], ["one", "two"])
        with self.running("elect --listen office") as observer:
            self.assertEqual(self.lines(observer, 2), second)

    def test_compaction(self):
        old, new = self.put("compacted", "1"), self.put("compacted", "2")
        self.etcdctl(f"compaction {new}")
        self.expect(f"get compacted --rev={new}", "compacted 2", via=1)
        for line in [f"get compacted --rev={old}", f"watch compacted --rev={old}", f"compaction {new}"]:
            self.assertIn("required revision has been compacted", self.etcdctl(line, via=1, fails=True))
        self.assertIn("future revision", self.etcdctl(f"compaction {new + 1000}", fails=True))

    def members(self):
        ids = {member["clientURLs"][0]: member["ID"] for member in self.json("member list")["members"]}
        self.assertCountEqual(ids, self.cluster.etcd_endpoints)
        return ids

    def expect_one_leader(self, ids: dict[str, int]) -> None:
        leaders = {self.json("endpoint status", via)[0]["Status"]["leader"] for via in range(len(ids))}
        self.assertIn(leaders, [{member} for member in ids.values()])

    def test_members_status_and_health(self):
        ids, revision = eventually(self.members), self.put("status", "1")
        for via, url in enumerate(self.cluster.etcd_endpoints):
            [status] = [entry["Status"] for entry in self.json("endpoint status", via)]
            self.assertEqual(status["header"]["member_id"], ids[url])
            self.assertGreaterEqual(status["header"]["revision"], revision)
        # The writer follows the leader of the log, so it may move between two of the calls.
        eventually(self.expect_one_leader, ids)
        health = {entry["endpoint"]: entry["health"] for entry in self.json("endpoint health --cluster")}
        self.assertEqual(health, dict.fromkeys(ids, True))

    def test_users(self):
        self.etcdctl("user add app:secret")
        self.expect("user list", "app", via=1)
