"""Random calls and transactions give the results of a map. The keys are binary, and fill several pages and regions."""

import itertools
import random
import re

from harness import SEED, Case, decoded, split, step, timestamp

ROUNDS = 100
LETTERS = [bytes([byte]) for byte in b"\x00\x01a\x7f\x80\xc3\xff"]
# These are 2,801 keys, and a page has 1,000.
SUFFIXES = [b"".join(letters) for length in range(5) for letters in itertools.product(LETTERS, repeat=length)]
WRITES = ["put", "put", "put", "delete", "delete", "delete_range", "add", "add"]
READS = ["get", "get", "get_many", "scan", "scan", "scan"]


def has(keys, key):
    return key.startswith(keys["prefix"]) if "prefix" in keys else keys["start"] <= key < keys["end"]


def apply(values, request):
    """Applies a request to the map. Returns the pairs that it reads, or the keys that it sets."""
    match request:
        case {"op": "get", "key": key}:
            return [(key, values[key])] if key in values else []
        case {"op": "get_many", "keys": keys}:
            return [(key, values[key]) for key in keys if key in values]
        case {"op": "scan", "range": keys, "reverse": reverse, "limit": limit, "keys_only": keys_only}:
            found = sorted((key for key in values if has(keys, key)), reverse=reverse)
            return [(key, None if keys_only else values[key]) for key in found[:limit]]
        case {"op": "put", "key": key, "value": value}:
            values[key] = value
        case {"op": "add", "key": key, "amount": amount}:
            values[key] = b"%d" % (int(values.get(key, 0)) + amount)
        case {"op": "delete", "key": key}:
            values.pop(key, None)
        case {"op": "delete_range", "range": keys}:
            for key in [key for key in values if has(keys, key)]:
                del values[key]
    return []


def rows_of(op, result):
    return [decoded(row) for row in ([result] if op == "get" and result else result or [])]


class Model(Case):
    def setUp(self):
        self.random = random.Random(SEED)
        self.db = self.driver()
        self.values, self.versions = {}, {}
        # Requests prefer the keys of earlier ones, so that reads meet the transaction's own writes.
        self.recent = [self.prefix]

    def key(self):
        if self.random.random() < 0.5:
            self.recent = [*self.recent[-4:], self.prefix + self.random.choice(SUFFIXES)]
            return self.recent[-1]
        return self.random.choice(self.recent)

    def value(self):
        return self.random.choice([b"", b"\xff\x00", "é\n".encode(), b"%d" % self.random.randrange(-99, 99), b"7"])

    def range(self):
        if self.random.random() < 0.5:
            return {"prefix": self.key()[: len(self.prefix) + self.random.randrange(4)]}
        start, end = sorted([self.key(), self.key()])
        return {"start": start, "end": end + b"\0" * (start == end)}

    def request(self, values):
        op, key, choose = self.random.choice(READS + WRITES), self.key(), self.random.choice
        match op:
            case "get" | "delete":
                return step(op, key=key)
            case "get_many":
                return step(op, keys=list(dict.fromkeys(self.key() for _ in range(6))))
            case "scan":
                limit = choose([None, None, 1, 2, 7, 1000, 1001, 1700])
                keys = choose([self.range(), {"prefix": self.prefix}])
                return step(op, range=keys, reverse=choose([False, True]), limit=limit, keys_only=choose([0, 0, 1]) > 0)
            case "delete_range":
                return step(op, range=self.range())
            case "add" if re.fullmatch(rb"-?\d+", values.get(key, b"0")):
                return step(op, key=key, amount=self.random.randrange(-9, 10))
        return step("put", key=key, value=self.value())

    def note_commit(self, requests, at):
        self.versions |= {request["key"]: timestamp(at) for request in requests if request["op"] in ("put", "add")}

    def transaction(self):
        values, steps, expected = self.values.copy(), [], []
        for _ in range(self.random.randrange(1, 12)):
            steps.append(self.request(values))
            expected.append(apply(values, steps[-1]))
        if self.random.random() < 0.1:
            self.assertEqual(self.db.attempt("transact", steps=[*steps, step("fail")])["error"], "Own")
            return
        answer = self.db.call("transact", steps=steps)
        for index, (request, result) in enumerate(zip(steps, answer["results"], strict=True)):
            self.assert_rows(rows_of(request["op"], result), expected[index], steps[: index + 1])
        self.assertEqual(answer["runs"], 1)
        self.values = values
        self.note_commit(steps, answer["at"])

    def single_call(self):
        request = self.request(self.values)
        expected = [(key, value, self.versions[key]) for key, value in apply(self.values, request)]
        answer = self.db.call(**request)
        if request["op"] in WRITES:
            self.assertEqual(int(answer["version"]), timestamp(answer["at"]))
            self.note_commit([request], answer["at"])
        else:
            self.assert_rows(rows_of(request["op"], answer.get("row", answer.get("rows"))), expected, request)

    def assert_rows(self, found, expected, context):
        """Names only the first difference, because unittest takes minutes to compare long lists."""
        for index, (one, other) in enumerate(itertools.zip_longest(found, expected)):
            if one != other:
                self.fail(f"SEED={SEED}: row {index} is {one}, not {other}, after {context}")

    def rows(self):
        return [(key, self.values[key], self.versions[key]) for key in sorted(self.values)]

    def test_random(self):
        everything = {"prefix": self.prefix}
        split(self.prefix + b"a")
        self.db.call("watch", range=everything)
        snapshots = {}
        for _ in range(ROUNDS):
            if len(self.values) < 1500:
                fresh = {self.prefix + suffix: self.value() for suffix in self.random.sample(SUFFIXES, 2200)}
                at = self.db.fill(fresh)["at"]
                self.values |= fresh
                self.versions |= dict.fromkeys(fresh, timestamp(at))
                snapshots[at] = self.rows()
            self.random.choice([self.transaction, self.single_call])()
        last = self.db.call("put", key=self.prefix, value=b"end")
        self.values[self.prefix], self.versions[self.prefix] = b"end", int(last["version"])
        self.assert_rows(self.db.scan(everything), self.rows(), "all rounds")
        for at, rows in list(snapshots.items())[:3]:
            self.assert_rows(self.db.scan(everything, at=at, reverse=True), rows[::-1], f"a return to {at}")
        watched = {row[0]: row for row in self.db.changes(last["version"])}
        self.assert_rows(sorted(row for row in watched.values() if row[1] is not None), self.rows(), "the watch")
        self.db.call("unwatch")

    def test_ranges_with_one_bound(self):
        # No other test has keys below or above these.
        low, high = b"\x00" + self.prefix, b"\xff\xff" + self.prefix
        self.db.fill({low: b"low", high: b"high"})
        self.addCleanup(self.db.call, "transact", steps=[step("delete", key=low), step("delete", key=high)])
        for keys, expected in [({"end": b"\x01"}, low), ({"start": b"\xff"}, high), ({"prefix": b"\xff\xff"}, high)]:
            for reverse in [False, True]:
                self.assertEqual([row[0] for row in self.db.scan(keys, reverse=reverse)], [expected])
                steps = [step("add", key=expected + b"+", amount=1), step("scan", range=keys, reverse=reverse)]
                rows = self.db.call("transact", steps=[*steps, step("delete", key=expected + b"+")])["results"][1]
                self.assertEqual(
                    [decoded(row)[0] for row in rows], sorted([expected, expected + b"+"], reverse=reverse)
                )
