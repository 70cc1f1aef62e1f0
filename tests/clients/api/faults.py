"""Every acknowledged commit counts once, and no refused one counts, while nodes are killed and proxies misbehave.

Several clients add, transfer and compare-and-set through the proxies. Another one watches through them. Its changes
must be exactly those of the acknowledged commits, applied in the order of their versions.
"""

import collections
import itertools
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import SEED, Case, cluster, decoded, split, step, timestamp
from polling import retry, wait_until
from proxy import Proxy, forward, status

WRITERS = 3
# The commits that are acknowledged before a kill, without the node, and after its return.
COMMITS_PER_PHASE = 25
FAULTS = ["lose_request", "drop_reply", "hide_reply", "repeat", "repeat_elsewhere", "race", "delay", "echo"]


class Misbehaviour:
    """The faults of the proxies. `counts` says how often each was chosen."""

    def __init__(self, pool):
        self.pool = pool
        self.late_copies = []
        self.counts = collections.Counter()

    def faults(self, seed):
        choices, shuffler = FAULTS + [None] * 4, random.Random(seed)
        while True:
            for name in shuffler.sample(choices, len(choices)):
                self.counts[name] += 1
                yield getattr(self, name) if name else forward

    def lose_request(self, _):
        return status("unavailable")

    def drop_reply(self, commit):
        commit.send(0)

    def hide_reply(self, commit):
        commit.send(0)
        return status("unknown")

    def repeat(self, commit):
        commit.send(0)
        return commit.send(0)

    def repeat_elsewhere(self, commit):
        commit.send(0)
        return commit.send(1)

    def race(self, commit):
        self.late_copies += [self.pool.submit(commit.send, node) for node in (1, 2)]
        return commit.send(0)

    def delay(self, commit):
        """The client's next copy overtakes this one."""
        self.send_later(commit)
        return status("unavailable")

    def echo(self, commit):
        """A copy arrives after the client has its answer, which may have been a refusal."""
        reply = commit.send(0)
        self.send_later(commit)
        return reply

    def send_later(self, commit):
        seconds = 0.02 * (len(self.late_copies) % 16)
        self.late_copies.append(self.pool.submit(lambda: (time.sleep(seconds), commit.send(2))))


class Faults(Case):
    def setUp(self):
        self.counter, self.register, self.text, *self.accounts = self.keys("counter register text a b y z")
        # Each entry has the version of a commit, and the amounts that it adds or the values that it puts.
        self.acknowledged = []
        self.refusals = collections.Counter()
        self.stopping = threading.Event()

    def write(self, db, seed):
        choices = random.Random(seed)
        for number in itertools.count():
            if self.stopping.is_set():
                return
            amount = choices.randrange(1, 100)
            match choices.choice(["add", "add", "transfer", "transfer", "swap", "swap", "refused"]):
                case "add":
                    answer, effect = db.call("add", key=self.counter, amount=amount), {self.counter: amount}
                case "transfer":
                    source, target = choices.sample(self.accounts, 2)
                    transfer = step("transfer", **{"from": source}, to=target, amount=amount)
                    answer = db.call("transact", steps=[transfer, step("add", key=self.counter, amount=1)])
                    effect = {source: -amount, target: amount, self.counter: 1}
                case "swap":
                    answer, effect = self.swap(db, f"{seed}/{number}".encode(), is_stale=amount % 3 == 0)
                case "refused":
                    steps = [step("add", key=key, amount=amount) for key in (self.counter, self.text)]
                    answer, effect = db.attempt("transact", steps=steps), None
                    self.assertIn(answer.get("error"), ["Refused", "UnknownOutcome"])
            if "error" in answer:
                self.refusals[answer["error"]] += 1
            else:
                self.acknowledged.append((timestamp(answer["at"]), effect))

    def swap(self, db, value, is_stale):
        """The value names the version that it replaces, so the order of all swaps can be checked."""
        version = decoded(db.call("get", key=self.register)["row"])[2] - is_stale
        value = b"%d %s" % (version, value)
        answer = db.attempt("put", key=self.register, value=value, if_version=str(version))
        if "error" in answer:
            self.assert_error(answer, "ConditionFailed", self.register)
        return answer, {self.register: value}

    def await_commits(self, writers):
        goal = len(self.acknowledged) + COMMITS_PER_PHASE

        def has_reached_goal():
            for writer in writers:
                if writer.done():
                    writer.result()
            return len(self.acknowledged) >= goal

        wait_until(f"{goal} commits are acknowledged", has_reached_goal, interval=0.02)

    def kill_nodes(self, writers):
        self.await_commits(writers)
        for key in [self.counter, self.accounts[-1]]:
            name = retry(lambda key=key: cluster().leading_store(key.decode(), "--txn"), (AssertionError,))
            cluster().flotilla("playground", "kill", name)
            try:
                self.await_commits(writers)
            finally:
                cluster().flotilla("playground", "start", name)
            self.await_commits(writers)

    def expected_changes(self, register_version):
        values, changes = collections.Counter(), []
        for version, effect in sorted(self.acknowledged, key=lambda entry: entry[0]):
            for key, change in effect.items():
                if key == self.register:
                    self.assertEqual(int(change.split()[0]), register_version)
                    register_version = version
                    changes.append((key, change, version))
                else:
                    values[key] += change
                    changes.append((key, b"%d" % values[key], version))
        return changes

    def test_exactly_once(self):
        nodes, direct = cluster().endpoints, self.driver()
        split(self.prefix + b"m")
        start = direct.fill({self.register: b"", self.text: b"text"})["at"]
        pool = self.enterContext(ThreadPoolExecutor(64))
        misbehaviour = Misbehaviour(pool)
        proxies = [self.enterContext(Proxy(nodes[n:] + nodes[:n], misbehaviour.faults(SEED + n))) for n in range(3)]
        watcher, *drivers = (self.driver([proxy.endpoint for proxy in proxies]) for _ in range(1 + WRITERS))
        watcher.call("watch", range={"prefix": self.prefix}, after=start)
        writers = [pool.submit(self.write, db, f"{SEED}/{n}") for n, db in enumerate(drivers)]
        try:
            self.kill_nodes(writers)
        finally:
            self.stopping.set()
        for future in writers:
            future.result()
        for future in misbehaviour.late_copies:
            future.result()
        end = int(direct.call("put", key=self.text, value=b"end")["version"])
        expected = [*self.expected_changes(timestamp(start)), (self.text, b"end", end)]
        self.assertEqual(by_version(watcher.changes(end)), by_version(expected))
        newest = {row[0]: row for row in expected}
        self.assertEqual(direct.scan({"prefix": self.prefix}), sorted(newest.values()))
        self.assertEqual(set(FAULTS) - set(misbehaviour.counts), set())
        self.assertGreater(self.refusals["ConditionFailed"], 0)


def by_version(changes):
    return sorted((version, key, value) for key, value, version in changes)
