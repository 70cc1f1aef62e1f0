"""Each failure has its type and its key, the limits hold on both sides, and each client's fixture starts a cluster."""

import subprocess

from harness import Case, cluster, step, timestamp
from packages import driver_program
from polling import retry
from toolchains import run

MIB = 1 << 20


class Errors(Case):
    def setUp(self):
        self.db = self.driver()

    def test_conditions(self):
        db, key = self.db, self.prefix + b"\xff\x00"
        first = db.call("put", key=key, value=b"1", if_version="0")["version"]
        self.assert_error(db.attempt("put", key=key, value=b"2", if_version="0"), "ConditionFailed", key)
        second = db.call("put", key=key, value=b"2", if_version=first)["version"]
        self.assert_error(db.attempt("put", key=key, value=b"3", if_version=first), "ConditionFailed", key)
        self.assert_error(db.attempt("delete", key=key, if_version=first), "ConditionFailed", key)
        self.assertEqual(db.value(key), b"2")
        # The first client's `at` is then older than the deletion, so the node aborts its first commit.
        self.driver().call("delete", key=key, if_version=second)
        db.call("put", key=key, value=b"4", if_version="0")
        self.assertEqual(db.value(key), b"4")

    def test_a_snapshot_of_another_cluster_is_too_old(self):
        at = self.db.call("put", key=self.prefix, value=b"")["at"]
        foreign = f"{timestamp(at)}@{int(at.partition('@')[2]) ^ 1}"
        self.assert_error(self.db.attempt("scan", range={"prefix": self.prefix}, at=foreign), "TooOld")
        self.assert_error(self.db.attempt("watch", range={"prefix": self.prefix}, after=foreign), "TooOld")

    def test_invalid_requests_are_refused_and_write_nothing(self):
        text, full, other = self.keys("text full other")
        self.db.fill({text: b"pears", full: b"%d" % (2**63 - 1)})
        put = step("put", key=other, value=b"")
        for steps in [
            [put, step("put", key=b"", value=b"")],
            [put, step("add", key=text, amount=1)],
            [put, step("add", key=text, amount=1), step("get", key=text)],
            [put, step("add", key=full, amount=1)],
            [put, step("add", key=full, amount=1), step("get", key=full)],
            [put, step("put", key=other.ljust(8193, b"k"), value=b"")],
        ]:
            with self.subTest(steps=str(steps)[:400]):
                self.assert_refused(self.db, "transact", steps=steps)
        self.assertIsNone(self.db.value(other))
        self.assert_error(self.db.attempt("scan", range={"prefix": self.prefix}, at="yesterday"), "Refused")

    def test_the_largest_key_and_value(self):
        key, value = self.prefix.ljust(8192, b"k"), bytes(range(256)) * (6 * MIB // 256)
        self.db.call("watch", range={"prefix": self.prefix})
        version = self.db.call("put", key=key, value=value)["version"]
        self.assertTrue(self.db.value(key) == value)
        self.assertTrue(self.db.changes(version) == [(key, value, int(version))])

    def test_a_scan_may_end_at_the_largest_key(self):
        key = self.prefix.ljust(8192, b"k")
        self.db.fill({key: b"", self.prefix + b"z": b""})
        # The range that was consumed ends after the key, so its end is longer than any key.
        scan = step("scan", range={"prefix": self.prefix}, limit=1, keys_only=True)
        self.db.call("transact", steps=[scan, step("delete", key=key)])
        self.assertIsNone(self.db.value(key))

    def test_a_commit_that_is_too_large_is_refused(self):
        for count, size in [(1, 6 * MIB + 1), (3, 3 * MIB), (4, 5 * MIB), (10_001, 0)]:
            with self.subTest(count=count, size=size):
                steps = [step("put", key=self.prefix + b"%d" % n, value=b"v" * size) for n in range(count)]
                self.assert_refused(self.db, "transact", steps=steps)
        self.assertEqual(self.db.scan({"prefix": self.prefix}, keys_only=True), [])

    def test_reads_of_large_values_span_pages(self):
        values = dict.fromkeys(self.keys("a b c d e"), b"v" * (MIB * 2 // 3))
        self.db.fill(values)
        self.assertTrue([row[:2] for row in self.db.scan({"prefix": self.prefix})] == list(values.items()))
        keys = list(values)[::-1]
        self.assertEqual([row[0] for row in self.db.call("get_many", keys=keys)["rows"]], [key.hex() for key in keys])

    def test_a_write_that_waits_in_vain_names_the_holder_of_the_lock(self):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL, "text": True}
        # The shell holds its lock until its input ends.
        shell = subprocess.Popen([cluster().binary, "shell"], env=cluster().environment("admin"), **pipes)
        self.enterContext(shell)
        print(f"begin --pessimistic\nput {self.prefix.decode()} held", file=shell.stdin, flush=True)
        waiter = self.driver(timeout=2.5)

        def put():
            message = waiter.attempt("put", key=self.prefix, value=b"1").get("message", "")
            self.assertRegex(message, r"is locked by the transaction \d+ of .*127\.0\.0\.1")

        # At first the shell may lack its lock, and a busy node may answer too late.
        retry(put, (AssertionError,))

    def test_the_fixture(self):
        self.assertEqual(run(driver_program(self.client), "fixture").strip(), "ok")
