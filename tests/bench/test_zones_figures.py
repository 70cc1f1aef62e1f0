"""The arithmetic and the table of the benchmark on three machines. No machine is created."""

import math
import unittest

from zones_figures import cell, comparison, longest_pause, round_trips, syncs_a_minute, time_to_first

TRACE = """\
71 fdatasync(9 <unfinished ...>
72 fsync(12)                = 0
71 <... fdatasync resumed>) = 0
73 --- SIGURG {si_signo=SIGURG, si_code=SI_TKILL} ---
"""


class RoundTrips(unittest.TestCase):
    def test_processor_time_cancels_out(self) -> None:
        self.assertAlmostEqual(round_trips([0.030], [0.120]), 3)
        self.assertAlmostEqual(round_trips([0.530], [0.620]), 3)

    def test_one_slow_call_does_not_count(self) -> None:
        self.assertAlmostEqual(round_trips([0.02, 0.9, 0.02], [0.08, 0.08, 2.0]), 2)


class Pauses(unittest.TestCase):
    def test_a_pause_begins_no_earlier_than_the_power_off(self) -> None:
        self.assertEqual(longest_pause([1, 9, 12, 12.5], start=10, end=13), 2)

    def test_a_reply_in_flight_does_not_hide_the_pause(self) -> None:
        self.assertEqual(longest_pause([10.25, 13.25], start=10, end=14), 3)

    def test_a_pause_that_has_not_ended_is_infinite(self) -> None:
        self.assertEqual(longest_pause([9], start=10, end=14), math.inf)
        self.assertEqual(longest_pause([9, 10.25], start=10, end=14), math.inf)

    def test_the_first_success_counts_from_the_start(self) -> None:
        self.assertEqual(time_to_first([9, 12, 13], start=10), 2)
        self.assertEqual(time_to_first([9], start=10), math.inf)


class Syncs(unittest.TestCase):
    def test_each_call_counts_once(self) -> None:
        self.assertEqual(syncs_a_minute(TRACE, seconds=20), 6)


class Table(unittest.TestCase):
    def test_a_cell_shows_the_range_and_the_median(self) -> None:
        self.assertEqual(cell([1280.6], decimals=0), "1,281")
        self.assertEqual(cell([2.68, 2.71], decimals=1), "2.7")
        self.assertEqual(cell([8, 4.7], decimals=1), "4.7 to 8.0")
        self.assertEqual(cell([math.inf, 1, 2], decimals=1), "2.0 (1.0 to over 40)")

    def test_etcd_shows_the_comparable_call_or_nothing(self) -> None:
        figures = {("txn-put", "flotilla"): [4], ("put", "etcd"): [2.7], ("region-leader", "flotilla"): [1]}
        lines = comparison(["txn-put", "region-leader"], ["flotilla", "etcd"], figures).splitlines()
        self.assertEqual([line.partition(" | ")[2] for line in lines[2:]], ["4.0 | 2.7 |", "1.00 |  |"])
