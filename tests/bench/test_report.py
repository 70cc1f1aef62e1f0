"""The choice of rows, the arithmetic of ratios, and the tables. No cluster is started."""

import random
import unittest

from processes import Failure
from ratios import confidence_interval, t_quantile
from report import Dataset, Results, Row, Sample, cell, select

GET = Row("etcd/get", "calls", "gateway", "etcd", 2)
COUNT = Row("etcd/count", "calls", "gateway", "etcd", 1, is_headline=True)
SNAPSHOT = Row("etcd/snapshot", "calls", "gateway", "etcd", 2, is_headline=True, is_long=True)
CALLS = [GET, COUNT, SNAPSHOT]
SMALL, LARGE = Dataset(1000, "new"), Dataset(10_000, "aged")


def rounds(figure: str, *pairs: tuple[float, ...]) -> list[Sample]:
    return [[{figure: side} for side in pair] for pair in pairs]


class Tables(unittest.TestCase):
    def test_options_choose_rows(self) -> None:
        self.assertEqual(select(CALLS, None, is_headline=False, with_long=False), [GET, COUNT])
        self.assertEqual(select(CALLS, None, is_headline=True, with_long=True), [COUNT, SNAPSHOT])
        self.assertEqual(select(CALLS, ["*/c*"], is_headline=False, with_long=False), [COUNT])
        with self.assertRaisesRegex(Failure, "no row matches 'raw/get'"):
            select(CALLS, ["etcd/get", "raw/get"], is_headline=False, with_long=False)

    def test_the_worst_call_is_furthest_above_its_own_target(self) -> None:
        samples = {
            ("etcd/get", SMALL): rounds("time", (0.0002, 0.0001)),
            ("etcd/get", LARGE): rounds("time", (0.0019, 0.001)),
            ("etcd/count", SMALL): rounds("time", (1, 2)),
            ("etcd/count", LARGE): rounds("time", (3, 2), (1, 2), (8, 4)),
        }
        lines = Results(CALLS, [SMALL, LARGE], "etcd", samples).calls_report(is_worst_first=True).splitlines()
        self.assertEqual(
            lines[2:5],
            [
                "| etcd/snapshot | 2 | not measured **MISS** | not measured **MISS** | etcd |",
                "| etcd/count | 1 | 0.50: 1.00 s / 2.00 s | 1.50 (0.50 to 2.00): 3.00 s / 2.00 s **MISS** | etcd |",
                "| etcd/get | 2 | 2.00: 200 µs / 100 µs | 1.90: 1.9 ms / 1.0 ms | etcd |",
            ],
        )
        self.assertIn("2 of 3 rows miss", lines[-1])

    def test_loads_have_a_column_for_each_figure(self) -> None:
        rows = [Row(name, "loads", "stores", "etcd", 2) for name in ["load/idle", "load/get", "load/put"]]
        samples = {
            ("load/idle", SMALL): rounds("idle_cpu", (0.02, 0.01)),
            ("load/get", SMALL): [[{"rate": 3000, "syncs": 0}, {"rate": 1000, "syncs": 0}]],
        }
        self.assertEqual(
            Results(rows, [SMALL], "etcd", samples).loads_report().splitlines()[2:],
            [
                "| load/idle |  |  | 2.00: 2.00% / 1.00% |",
                "| load/get | 3.00: 3,000 / 1,000 | 0.000 / 0.000 |  |",
                "| load/put | not measured | not measured | not measured |",
            ],
        )

    def test_without_a_reference_there_is_no_ratio(self) -> None:
        self.assertEqual(cell(rounds("rate", (10,), (30,), (20,)), "rate", None), "20")

    def test_builds_get_a_verdict_only_if_the_interval_excludes_1(self) -> None:
        def verdict(figure: str, *ours: float) -> str:
            return "".join(cell(rounds(figure, *((one, 1) for one in ours)), figure, "build").split("**")[1:])

        self.assertEqual([verdict(figure, 1.1, 1.2, 1.15) for figure in ["rate", "time"]], ["better", "WORSE"])
        self.assertEqual([verdict(figure, 0.9, 0.8, 0.85) for figure in ["rate", "time"]], ["WORSE", "better"])
        self.assertEqual([verdict("rate", 1.1, 3, 1.15), verdict("rate", 1, 1), verdict("rate", 2)], ["", "", ""])


class Intervals(unittest.TestCase):
    def test_quantiles_are_those_of_the_tables(self) -> None:
        for degrees, expected in {3: 3.182, 4: 2.776, 5: 2.571, 9: 2.262, 19: 2.093, 120: 1.98}.items():
            self.assertAlmostEqual(t_quantile(degrees), expected, delta=0.001)

    def test_the_mean_is_geometric(self) -> None:
        # The logarithms to base 2 have the mean 1 and the standard error 1 / √3.
        self.assertEqual(str(confidence_interval([1, 2, 4])), "2.00 (0.36 to 11.19)")

    def test_equal_builds_differ_in_one_of_twenty_comparisons(self) -> None:
        numbers = random.Random(1)
        for count in [2, 5, 20]:
            comparisons = ([numbers.lognormvariate(0, 0.1) for _ in range(count)] for _ in range(2000))
            differing = sum(not one.low <= 1 <= one.high for one in map(confidence_interval, comparisons))
            self.assertAlmostEqual(differing, 100, delta=30, msg=f"{count} rounds")
