"""Transactions are serializable, and conflict only on what they have read. Another client writes during a pause."""

from harness import Case, decoded, split, step


class Isolation(Case):
    def setUp(self):
        self.db, self.other = self.driver(), self.driver()

    def interrupted(self, before, writes, after):
        """Commits `writes` between the steps `before` and `after` of a transaction, and returns its answer."""
        self.assertEqual(self.db.call("transact", steps=[*before, step("pause"), *after]), {"paused": True})
        self.other.call("transact", steps=writes)
        answer = self.db.exchange({})
        self.assertNotIn("error", answer)
        return answer

    def runs(self, reads, write):
        """Returns how often a transaction runs that has these reads, and writes a key outside all ranges."""
        return self.interrupted(reads, [write], [step("put", key=self.prefix[:-1], value=b"")])["runs"]

    def test_write_skew(self):
        a, z = self.keys("a z")
        for is_split in [False, True]:
            if is_split:
                split(self.prefix + b"m")
            self.db.fill({a: b"1", z: b"1"})
            for read in [step("get", key=z), step("get_many", keys=[a, z])]:
                theirs = [step("get", key=a), step("put", key=z, value=b"0")]
                self.assertEqual(self.interrupted([read], theirs, [step("put", key=a, value=b"0")])["runs"], 2)

    def test_phantoms(self):
        a, b, c = self.keys("a b c")
        self.assertEqual(self.runs([step("get", key=a)], step("put", key=a, value=b"")), 2)
        for key, keys, reverse in [(b, {"prefix": b}, False), (c, {"prefix": self.prefix}, True)]:
            scan = step("scan", range=keys, reverse=reverse)
            answer = self.interrupted([scan], [step("put", key=key, value=b"new")], [step("delete", key=a + b"!")])
            self.assertEqual((answer["runs"], decoded(answer["results"][0][0])), (2, (key, b"new")))

    def test_only_the_consumed_part_of_a_range_conflicts(self):
        rows = dict.fromkeys(self.keys("b d f h"), b"")
        for reverse, limit, name, runs in [
            (False, 2, "a", 2),
            (False, 2, "d", 2),
            (False, 2, "d\0", 1),
            (False, 2, "f", 1),
            (False, 4, "i", 1),
            (False, 5, "i", 2),
            (True, 2, "i", 2),
            (True, 2, "f", 2),
            (True, 2, "e", 1),
            (True, 4, "a", 1),
            (True, 5, "a", 2),
        ]:
            with self.subTest(reverse=reverse, limit=limit, written=name):
                self.db.call("delete_range", range={"prefix": self.prefix})
                self.db.fill(rows)
                scan = step("scan", range={"prefix": self.prefix}, reverse=reverse, limit=limit)
                self.assertEqual(self.runs([scan], step("put", key=self.prefix + name.encode(), value=b"x")), runs)

    def test_a_scan_that_ends_at_its_own_write_has_not_consumed_the_page(self):
        a, b, c, d = self.keys("a b c d")
        self.db.fill({d: b""})
        reads = [step("put", key=b, value=b""), step("scan", range={"prefix": self.prefix}, limit=1)]
        self.assertEqual(self.runs(reads, step("put", key=c, value=b"")), 1)
        self.assertEqual(self.runs(reads, step("put", key=a, value=b"")), 2)

    def test_writes_do_not_conflict_but_reading_an_add_does(self):
        [key] = self.keys("n")
        add, get = step("add", key=key, amount=1), step("get", key=key)
        self.assertEqual(self.runs([step("get", key=self.prefix), add], add), 1)
        self.assertEqual(self.runs([add, get], add), 2)
        self.assertEqual(self.db.value(key), b"4")
        self.assertEqual(self.runs([step("put", key=key, value=b"0"), get], add), 1)

    def test_a_reader_keeps_its_snapshot_and_never_conflicts(self):
        a, b = self.keys("a b")
        self.db.fill({a: b"old", b: b"old"})
        writes = [step("put", key=key, value=b"new") for key in (a, b)]
        answer = self.interrupted([step("get", key=a)], writes, [step("scan", range={"prefix": self.prefix})])
        self.assertEqual([decoded(row) for row in answer["results"][2]], [(a, b"old"), (b, b"old")])
        self.assertEqual(answer["runs"], 1)
        self.assertEqual([row[1] for row in self.db.scan({"prefix": self.prefix}, at=answer["at"])], [b"old"] * 2)
