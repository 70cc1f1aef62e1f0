"""When a client sends a commit again, when it makes a new one, and what it reports. The proxy follows a script."""

import itertools
import threading

from harness import Case, cluster, step, timestamp
from proxy import Proxy, forward, status


def drop_reply(commit):
    assert commit.send(0).code == "ok"


def answer(code, key=None):
    return lambda _: status(code, key)


class Copies(Case):
    def behind_proxy(self, faults, **options):
        self.proxy = self.enterContext(Proxy(cluster().endpoints, faults))
        return self.driver([self.proxy.endpoint], **options)

    def test_the_same_request_is_sent_until_it_is_answered(self):
        released = threading.Event()
        self.addCleanup(released.set)

        def never_answer(_):
            released.wait()

        statuses = [answer(code) for code in ("unavailable", "resource_exhausted", "unknown")]
        db = self.behind_proxy([*statuses, drop_reply, never_answer, lambda commit: commit.send(1)])
        version = db.call("add", key=self.prefix, amount=1)["version"]
        self.assertGreaterEqual(len(self.proxy.commits), 6)
        self.assertEqual(len({commit.body for commit in self.proxy.commits}), 1)
        self.assertEqual(db.scan({"prefix": self.prefix}), [(self.prefix, b"1", int(version))])

    def test_a_copy_is_not_stopped_by_its_own_write(self):
        a, b = self.keys("a b")
        db = self.behind_proxy([drop_reply, forward, drop_reply])
        db.call("put", key=a, value=b"5", if_version="0")
        self.assertEqual(db.call("transact", steps=[step("transfer", **{"from": a}, to=b, amount=2)])["runs"], 1)
        self.assertEqual((db.value(a), db.value(b)), (b"3", b"2"))

    def test_after_a_lost_reply_a_refusal_leaves_the_outcome_unknown(self):
        codes = ["permission_denied", "invalid_argument", "out_of_range"]
        db = self.behind_proxy(fault for code in codes for fault in (drop_reply, answer(code)))
        for _ in codes:
            self.assert_error(db.attempt("add", key=self.prefix, amount=1), "UnknownOutcome")
        self.assertEqual(db.value(self.prefix), b"3")

    def test_after_a_lost_reply_a_false_condition_is_final(self):
        db = self.behind_proxy([lambda _: None])
        self.assert_error(db.attempt("put", key=self.prefix, value=b"", if_version="1"), "ConditionFailed", self.prefix)

    def test_without_any_reply_the_outcome_is_unknown(self):
        db = self.behind_proxy(itertools.repeat(lambda _: None), timeout=2)
        self.assert_error(db.attempt("add", key=self.prefix, amount=1), "UnknownOutcome")

    def test_a_commit_is_not_written_only_if_the_node_has_said_so_of_each_copy(self):
        def not_written(_):
            return status("unavailable")._replace(not_written=True)

        refusals = [not_written, answer("permission_denied")]
        db = self.behind_proxy([*refusals, drop_reply, *refusals])
        self.assert_refused(db, "add", key=self.prefix, amount=1)
        self.assert_error(db.attempt("add", key=self.prefix, amount=1), "UnknownOutcome")

    def test_a_rejected_commit_without_reads_is_made_anew(self):
        db = self.behind_proxy([answer("out_of_range"), answer("aborted", self.prefix)])
        db.call("add", key=self.prefix, amount=1)
        self.assertEqual(len({commit.id for commit in self.proxy.commits}), 3)
        self.assertEqual(len({commit.at for commit in self.proxy.commits}), 3)
        self.assertEqual(db.value(self.prefix), b"1")

    def test_a_transaction_that_always_conflicts_names_the_key(self):
        db = self.behind_proxy(itertools.repeat(answer("aborted", self.prefix)), timeout=2)
        steps = [step("get", key=self.prefix), step("put", key=self.prefix, value=b"")]
        self.assert_error(db.attempt("transact", steps=steps), "Conflict", self.prefix)
        # Without a backoff there would be hundreds.
        self.assertIn(len({commit.id for commit in self.proxy.commits}), range(2, 100))

    def test_calls_that_are_not_needed_are_not_made(self):
        old = self.driver().call("put", key=self.prefix, value=b"")["at"]
        db = self.behind_proxy([])
        db.call("transact", steps=[step("get", key=self.prefix)])
        self.assertEqual((len(self.proxy.reads), self.proxy.commits), (1, []))
        # The `at` of this scan is not current, so the commit must not use it.
        db.scan({"prefix": self.prefix}, at=old)
        db.call("put", key=self.prefix, value=b"")
        self.assertEqual(len(self.proxy.reads), 2)
        self.assertGreater(timestamp(self.proxy.commits[0].at), timestamp(old))

    def test_a_watch_that_breaks_inside_a_commit_delivers_it_once(self):
        db = self.behind_proxy([])
        self.proxy.watches_to_break = 2
        db.call("watch", range={"prefix": self.prefix})
        values = dict.fromkeys(self.keys("a b c d e"), b"v" * 600_000)
        version = timestamp(self.driver().fill(values)["at"])
        self.assertEqual([(key, at) for key, _, at in db.changes(version)], [(key, version) for key in values])
        self.assertEqual(self.proxy.watches_to_break, 0)
