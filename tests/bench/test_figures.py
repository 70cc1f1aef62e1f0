"""The benchmark's parsing and arithmetic, and its refusal of failed runs. No cluster is started."""

import os
import subprocess
import unittest

import report
import workloads
from clusters import Cluster
from processes import Failure
from workloads import Sample

MDTEST = "juicefs[7] <INFO>: Created 1300 files in {} (20 files/s) [runTest@mdtest.go:140]\n"


def measure(script, pid=None):
    cluster = Cluster("", [pid or os.getpid()])
    return workloads.measure(["sh", "-c", script], cluster, workloads.YCSB_START, workloads.YCSB_END)


class Output(unittest.TestCase):
    def test_durations_of_mdtest(self):
        for text, seconds in [("1m2.5s", 62.5), ("250.5ms", 0.2505), ("3s", 3)]:
            sample = workloads.mdtest_sample(MDTEST.format(text), 1.3)
            self.assertAlmostEqual(sample.rate, 1300 / seconds)
            self.assertAlmostEqual(sample.cpu_microseconds, 1000)

    def test_an_error_of_mdtest_fails_the_run(self):
        with self.assertRaisesRegex(Failure, "input/output error"):
            workloads.mdtest_sample("juicefs[7] <ERROR>: Create: input/output error\n" + MDTEST.format("1s"), 1)

    def test_a_client_must_finish_and_succeed(self):
        complete = "echo connected; echo finished in 1.5 s with 0 conflicts"
        self.assertIn("1.5 s", measure(complete)[0])
        with self.assertRaisesRegex(Failure, "exit code 3"):
            measure(f"{complete}; exit 3")
        with self.assertRaisesRegex(Failure, "did not report"):
            measure("echo connected")

    def test_a_server_that_has_ended_fails_the_run(self):
        with subprocess.Popen(["true"]) as server:
            os.waitid(os.P_PID, server.pid, os.WEXITED | os.WNOWAIT)
            with self.assertRaisesRegex(Failure, "has ended"):
                measure("exec sleep 600", server.pid)


class Tables(unittest.TestCase):
    def test_ratios_compare_within_a_round(self):
        samples = {
            ("c", "raw"): [Sample(1000, seconds, 0.01) for seconds in (1, 2, 4)],
            ("c", "etcd"): [Sample(1000, seconds, 0.04) for seconds in (3, 8, 4)],
        }
        self.assertEqual(
            report.ratio_table(samples).splitlines()[2:],
            [
                "| go-ycsb, workload C, 64 threads: the servers' processor time | 0.25 (0.25 to 0.25) |  |",
                "| go-ycsb, workload C, 64 threads | 3.00 (1.00 to 4.00) |  |",
            ],
        )
        self.assertIn("| 500/s, 10 µs | 250/s, 40 µs |", report.figure_table(samples))

    def test_one_system_has_figures_and_no_ratios(self):
        lines = report.tables({("a", "transactional"): [Sample(4000, 2, 1, conflicts=200)]}).splitlines()
        self.assertEqual(lines[2:], ["| go-ycsb, workload A, 64 threads | 2,000/s, 250 µs, 0.05 conflicts |"])
