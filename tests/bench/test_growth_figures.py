"""The parsing, the arithmetic and the verdicts of the benchmark of growth. No cluster is started."""

import unittest
from bisect import bisect_right
from collections import Counter
from pathlib import Path

import growth_stores
from cpu_quota import cpu_group
from growth_elections import Leader, elections_per_lost_leader
from growth_figures import (
    Load,
    Row,
    cell,
    metric_sum,
    part_table,
    surviving_percent,
    ycsb_results,
)
from growth_regions import Measurement, boundaries, memcomparable, record_key, region_figures
from page_cache import mapped_ranges
from processes import Failure
from workloads import Sample

SUMMARY = (
    "READ   - Takes(s): 1.0, Count: {}, OPS: 9.5, 95th(us): 7, 99th(us): {}, 99.9th(us): 8000, 99.99th(us): 9000\n"
)
END = "finished in 12.5 s with 3 conflicts\n"


def load(cpu_seconds, messages=0, ticks=0):
    return Load(Sample(1000, 2, cpu_seconds), 1, messages, 0, ticks)


class Parsing(unittest.TestCase):
    def test_the_last_summary_counts(self):
        output = SUMMARY.format(80, 100) + END + SUMMARY.format(100, 2500)
        self.assertEqual(ycsb_results(output, 4), (Sample(100, 12.5, 4, 3), 2.5))
        with self.assertRaisesRegex(Failure, "no operations"):
            ycsb_results(END, 4)

    def test_every_store_must_have_a_metric(self):
        pages = ["# HELP regions All.\nregions 3\nregions_led 1\n", "regions 4\n"]
        self.assertEqual(metric_sum(pages, "regions"), 7)
        with self.assertRaisesRegex(Failure, "lacks the metric regions_led"):
            metric_sum(pages, "regions_led")

    def test_only_mappings_of_data_files_are_evicted(self):
        maps = "0-1000 r-xp 0 fe:00 7   /bin/etcd\n1000-40003000 r--s 0 fe:00 8   /my data/db\n"
        self.assertEqual(list(mapped_ranges(maps, [Path("/my data/db")])), [(0x1000, 1 << 30), (0x40001000, 0x2000)])


class Elections(unittest.TestCase):
    def test_elections_beside_the_failed_store_count_too(self):
        before = {"7": Leader("1", 6), "8": Leader("1", 9), "9": Leader("2", 6)}
        after = {"7": Leader("2", 7), "8": Leader("3", 11), "9": Leader("3", 7)}
        self.assertEqual(elections_per_lost_leader(before, after, ["1"]), 2)
        with self.assertRaisesRegex(Failure, "led no region"):
            elections_per_lost_leader(before, after, ["3"])


class Boundaries(unittest.TestCase):
    def test_keys_are_those_of_the_clients(self):
        self.assertEqual(record_key(0), b"usertable:user6284781860667377211")
        self.assertEqual(memcomparable(b"abc"), b"abc\0\0\0\0\0\xfa")
        self.assertEqual(memcomparable(b"12345678"), b"12345678\xff" + bytes(8) + b"\xf7")

    def test_regions_get_equal_shares(self):
        for system, encode in [("raw", bytes), ("transactional", memcomparable)]:
            keys = boundaries(system, 100, 50)
            sizes = Counter(bisect_right(keys, encode(record_key(number))) for number in range(100))
            self.assertEqual(list(sizes.values()), [2] * 50)


class Figures(unittest.TestCase):
    def test_only_blocks_that_were_cached_can_be_lost(self):
        self.assertEqual([surviving_percent(110, 10, after) for after in (5, 35, 120)], [100, 75, 0])
        for cold, warm in [(0, 0), (100, 90)]:
            with self.assertRaisesRegex(Failure, "not cached"):
                surviving_percent(cold, warm, warm)

    def test_targets_compare_the_most_regions_with_one(self):
        one = Measurement(1 << 20, {"get": load(0.02), "put": load(0.1)})
        many = Measurement((1 << 20) + (360 << 10), {"get": load(0.05, 0, 110), "put": load(0.3, 2100)})
        many.loads["serial put"] = load(1, 6100)
        results = {"raw": [region_figures({1: one, 5: one, 11: many})], "etcd": [region_figures({1: one})]}
        lines = part_table("", results).splitlines()
        self.assertIn("| get, 1 region: µs of processor time | 20 | 20 |  |", lines)
        self.assertEqual(
            lines[-9:],
            [
                "| get, 11 regions: processor time / 1 region's | 2.50, **missed** |  | ≤ 2 |",
                "| put, 11 regions: processor time / 1 region's | 3.00, met |  | ≤ 3 |",
                "| get, 11 regions: Raft messages for each | 0.00, met |  | ≤ 0 |",
                "| get, 11 regions: ticks for each | 0.11, **missed** |  | ≤ 0 |",
                "| put, 11 regions: Raft messages for each | 2.10, met |  | ≤ 5 |",
                "| put, 11 regions: ticks for each | 0.00 |  |  |",
                "| serial put, 11 regions: Raft messages for each | 6.10, **missed** |  | ≤ 5 |",
                "| serial put, 11 regions: ticks for each | 0.00 |  |  |",
                "| idle, 11 regions: KiB of memory for a replica | 12, **missed** |  | ≤ 10 |",
            ],
        )

    def test_the_median_is_judged(self):
        row = Row("reads", 0, ("≥", 32))
        self.assertEqual(cell(row, [{row: 64}, {row: 30}, {row: 31}], True), "31 (30 to 64), **missed**")
        self.assertEqual(cell(row, [{row: 32}], True), "32, met")
        self.assertEqual(cell(row, [{row: 2}], False), "2")


class MoreStores(unittest.TestCase):
    def test_three_times_the_stores_must_carry_more_than_twice_the_rate(self):
        measured = {
            3: growth_stores.Measurement(1000, [0.1] * 3, 4, 1.2),
            9: growth_stores.Measurement(2200, [0.1] * 6 + [0.05] * 3, 20, 0.02),
        }
        lines = part_table("", {"raw": [growth_stores.load_figures("get", measured)]}).splitlines()
        self.assertIn("| get, 9 stores: rate / 3 stores' | 2.20, **missed** | ≥ 2.3 |", lines)
        self.assertIn("| get, 9 stores: the busiest / the mean | 1.20, met | ≤ 1.5 |", lines)
        self.assertIn("| get, 9 stores: idle cores of the machine | 0.02, **missed** | ≥ 0.1 |", lines)

    def test_the_controller_cpu_is_found_in_both_versions_of_cgroups(self):
        both = "5:cpuset:/other\n3:cpu,cpuacct:/own\n0::/unified\n"
        self.assertEqual(cpu_group(both), (Path("/sys/fs/cgroup/cpu/own"), 1))
        self.assertEqual(cpu_group("0::/user.slice\n"), (Path("/sys/fs/cgroup/user.slice"), 2))
