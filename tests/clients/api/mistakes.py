"""A client never does more, or less, than its program meant: it refuses what it cannot understand."""

from harness import Case, step


class Mistakes(Case):
    def setUp(self):
        self.db = self.driver()

    def names(self, keys, **fields):
        return [row[0].removeprefix(self.prefix) for row in self.db.scan(keys, **fields)]

    def test_a_range_that_is_not_understood_is_refused(self):
        # No other test has keys below or above these, so a client that fails here deletes few keys of others.
        low, high = b"\x00" + self.prefix, b"\xff\xff" + self.prefix
        self.db.fill({low: b"", high: b""})
        self.addCleanup(self.db.call, "transact", steps=[step("delete", key=low), step("delete", key=high)])
        put = step("put", key=self.prefix, value=b"")
        for keys in [
            {},
            {"prefix": None},
            {"key": None},
            {"key": b""},
            {"start": None},
            {"end": None},
            {"start": high, "end": None},
            {"start": None, "end": b"\x01"},
            {"start": high, "stop": high},
            {"prefx": high},
            {"prefix": high, "end": high},
            {"key": high, "prefix": high},
        ]:
            with self.subTest(keys=keys):
                for op in ["scan", "watch", "delete_range"]:
                    self.assert_error(self.db.attempt(op, range=keys), "Refused")
                for op in ["scan", "delete_range"]:
                    self.assert_error(self.db.attempt("transact", steps=[put, step(op, range=keys)]), "Refused")
        self.assertEqual(len(self.db.call("get_many", keys=[low, high, self.prefix])["rows"]), 2)
        for reverse, key in [(False, low), (True, high)]:
            self.assertEqual(self.db.scan({"prefix": b""}, limit=1, reverse=reverse)[0][0], key)
        self.assert_error(self.db.attempt("scan", range={"prefix": high}, limit=-1), "Refused")

    def test_an_unset_version_does_not_remove_the_condition(self):
        if self.client == "go":
            # `PutIf` and `DeleteIf` always have a version, whose zero value requires an absent key.
            unset, error = "0", "ConditionFailed"
        else:
            unset, error = None, "Refused"
        self.db.fill({self.prefix: b"old"})
        self.assertEqual(self.db.attempt("put", key=self.prefix, value=b"", if_version=unset).get("error"), error)
        self.assertEqual(self.db.attempt("delete", key=self.prefix, if_version=unset).get("error"), error)
        self.assertEqual(self.db.value(self.prefix), b"old")

    def test_a_range_may_be_one_key(self):
        a, key, longer = self.keys("a b b\0")
        self.db.call("watch", range={"key": key})
        self.db.fill({a: b"", key: b"1", longer: b""})
        self.assertEqual(self.names({"key": key}), [b"b"])
        version = self.db.call("delete_range", range={"key": key})["version"]
        self.assertEqual([change[:2] for change in self.db.changes(version)], [(key, b"1"), (key, None)])
        steps = [step("delete_range", range={"key": a}), step("scan", range={"prefix": self.prefix})]
        self.assertEqual(self.db.call("transact", steps=steps)["results"][1], [[longer.hex(), ""]])

    def test_a_function_that_returns_during_a_read_writes_nothing(self):
        stock, order = self.keys("stock order")
        self.db.fill({stock: b"5"})
        put, background = step("put", key=order, value=b""), step("background", range={"prefix": stock})
        for steps, error in [
            ([put, background], "Refused"),
            ([background], "Refused"),
            ([put, background, step("fail")], "Own"),
        ]:
            with self.subTest(steps=steps):
                answer = self.db.attempt("transact", steps=steps)
                self.assertEqual((answer.get("error"), answer["late_read_failed"]), (error, True), answer)
        self.assertEqual(self.names({"prefix": self.prefix}), [b"stock"])

    def test_a_goroutine_that_has_just_been_started_is_seen(self):
        if self.client != "go":
            return
        stock, order = self.keys("stock order")
        steps = [step("put", key=order, value=b""), step("spawn", key=stock)]
        errors = [self.db.attempt("transact", steps=steps).get("error") for _ in range(20)]
        # Go does not promise that a goroutine runs when another one yields.
        self.assertGreater(errors.count("Refused"), 10, errors)

    def test_a_scan_that_was_left_on_purpose_commits(self):
        a, b = self.keys("a b")
        self.db.fill({a: b"", b: b""})
        answer = self.db.call("transact", steps=[step("first", range={"prefix": self.prefix}), step("delete", key=a)])
        self.assertEqual(answer["results"][0], [a.hex(), ""])
        self.assertEqual(self.names({"prefix": self.prefix}), [b"b"])

    def test_every_at_begins_a_scan_and_a_watch(self):
        a, b, c, d = self.keys("a b c d")
        keys = {"prefix": self.prefix}
        self.db.call("watch", range=keys)
        # The n-th of these has the first n keys.
        moments = [
            self.db.call("scan", range=keys)["at"],
            self.db.call("put", key=a, value=b"")["at"],
            self.db.fill({b: b""})["at"],
        ]
        version = self.db.call("put", key=c, value=b"")["version"]
        moments.append(self.db.call("changes", until=version)["batches"][-1]["at"])
        version = self.db.call("put", key=d, value=b"")["version"]
        for count, at in enumerate(moments):
            self.assertEqual([row[0] for row in self.db.scan(keys, at=at)], [a, b, c, d][:count])
            self.db.call("unwatch")
            self.db.call("watch", range=keys, after=at)
            self.assertEqual([change[0] for change in self.db.changes(version)], [a, b, c, d][count:])
