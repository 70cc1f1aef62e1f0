"""The report of tests/bench/api/time-calls, and that its rows cover the calls. No cluster is started."""

import re
import unittest
from pathlib import Path

from calls_report import Case, Row, report, select
from processes import Failure

ROOT = Path(__file__).resolve().parents[2]


def lacking_rows(api: str, calls: list[str]) -> set[str]:
    """Returns the calls after which no row is named. The call HashKV needs API/hash-kv or API/hash-kv/VARIANT."""
    tables = "".join(file.read_text() for file in (ROOT / "tests/bench/api/calls").glob("*.go"))
    timed = re.findall(rf'"{api}/([a-z-]+)["/]', tables)
    assert calls, "no call was found"
    return {call for call in calls if re.sub("(?<=[a-z])(?=[A-Z])", "-", call).lower() not in timed}


def calls_of(*files: Path) -> list[str]:
    return [call for file in files for call in re.findall(r"^\s*rpc (\w+)", file.read_text(), re.MULTILINE)]


class Coverage(unittest.TestCase):
    def test_each_call_of_etcds_api_has_a_row(self) -> None:
        # Only gateways make the calls of gateway.proto.
        files = [file for file in (ROOT / "src/etcd/proto").glob("*.proto") if file.name != "gateway.proto"]
        self.assertEqual(lacking_rows("etcd", calls_of(*files)), set())

    def test_each_call_of_the_api_for_keys_has_a_row(self) -> None:
        self.assertEqual(lacking_rows("keys", calls_of(ROOT / "proto/proto/keys.proto")), set())

    def test_each_verb_for_a_running_cluster_has_a_row(self) -> None:
        source = (ROOT / "src/flotilla/src/verbs/mod.rs").read_text()
        enums = "".join(re.findall(r"enum (?:Data|Cluster)Verb \{.*?^\}", source, re.MULTILINE | re.DOTALL))
        verbs = re.findall(r"^    ([A-Z]\w+)", enums, re.MULTILINE)
        # The first two run until they are stopped, and the others need a cluster that does not serve.
        self.assertEqual(lacking_rows("cli", verbs), {"Top", "Page", "Init", "Recover"})


class Report(unittest.TestCase):
    ROWS = (
        Row("etcd/get", "gateway", "etcd", 2),
        Row("etcd/count", "gateway", "etcd", 1, is_headline=True),
        Row("etcd/snapshot", "gateway", "etcd", 2, is_headline=True, is_long=True),
    )

    def test_the_worst_row_is_furthest_above_its_own_target(self) -> None:
        small, large = Case(1000, "new"), Case(10_000, "aged")
        samples = {
            ("etcd/get", small): [(0.0002, 0.0001)],
            ("etcd/get", large): [(0.0019, 0.001)],
            ("etcd/count", small): [(1.0, 2.0)],
            ("etcd/count", large): [(3.0, 2.0), (1.0, 2.0), (8.0, 4.0)],
        }
        lines = report(self.ROWS, [small, large], samples, is_worst_first=True).splitlines()
        self.assertEqual(
            lines[2:5],
            [
                "| etcd/snapshot | 2 | not measured **MISS** | not measured **MISS** | etcd |",
                "| etcd/count | 1 | 0.50: 1.00 s / 2.00 s | 1.50 (0.50 to 2.00): 3.00 s / 2.00 s **MISS** | etcd |",
                "| etcd/get | 2 | 2.00: 200 µs / 100 µs | 1.90: 1.9 ms / 1.0 ms | etcd |",
            ],
        )
        self.assertIn("2 of 3 rows miss", lines[-1])

    def test_options_choose_rows(self) -> None:
        get, count, snapshot = self.ROWS
        self.assertEqual(select(self.ROWS, None, is_headline=False, with_long=False), [get, count])
        self.assertEqual(select(self.ROWS, None, is_headline=True, with_long=True), [count, snapshot])
        self.assertEqual(select(self.ROWS, ["*/c*"], is_headline=False, with_long=False), [count])
        with self.assertRaisesRegex(Failure, "no row matches 'raw/get'"):
            select(self.ROWS, ["etcd/get", "raw/get"], is_headline=False, with_long=False)
