"""A suite that lacks its programs is skipped, and fails if the variable CI is set."""

import os
import subprocess
import sys
import tempfile
import unittest

from toolchains import CHECKOUT

SUITES = [
    ["tests/clients/run", "go"],
    ["tests/clients/run", "java"],
    ["tests/clients/juicefs/run"],
    ["tests/backups/run"],
    ["tests/clients/etcd/run", "GoClient"],
    ["-m", "unittest", "discover", "-s", "tests/monitoring", "-k", "test_metrics"],
]


class WithoutPrograms(unittest.TestCase):
    def run_suite(self, suite, **variables):
        with tempfile.TemporaryDirectory() as empty:
            bare = {"PATH": empty, "HOME": empty, "CACHE": empty, "PIP_NO_INDEX": "1", "FLOTILLA_BIN": os.devnull}
            command = [sys.executable, "-B", *suite]
            done = subprocess.run(
                command, cwd=CHECKOUT, env=bare | variables, capture_output=True, text=True, check=False
            )
        return done.returncode, done.stdout + done.stderr

    def test_a_suite_fails_in_ci(self):
        for suite in SUITES:
            with self.subTest(suite):
                code, output = self.run_suite(suite, CI="true")
                self.assertNotEqual(code, 0, output)
                self.assertIn("CI is set, and the test needs", output)

    def test_elsewhere_a_suite_is_skipped(self):
        code, output = self.run_suite(SUITES[0])
        self.assertEqual(code, 0, output)
        self.assertIn("SKIPPED, it needs Go", output)
