"""Very short runs on real clusters. No test looks at how large a figure is."""

import functools
import os
import re
import sys
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "support"))
import toolchains

BINARY = os.environ.get("FLOTILLA_BIN", "flotilla")


@functools.cache
def caller() -> Path:
    """Without optimization, the program shares its compiled libraries with the other tests and the lints."""
    binary = toolchains.CACHE / "bench"
    toolchains.go("build", "-o", binary, ".", cwd=HERE / "go")
    return binary


class Runs(unittest.TestCase):
    def assert_measures(self, rows: list[str], *options: str) -> None:
        """Each row must have a ratio, and a figure of each side."""
        briefly = ["--rounds=1", "--seconds=0.01", "--sizes=1000", "--ages=new", f"--rows={','.join(rows)}"]
        report = toolchains.run(HERE / "run", f"--flotilla={BINARY}", f"--caller={caller()}", *briefly, *options)
        compared = re.findall(r"^\| (\S+) \|.* \d+\.\d\d.*: \d.* / \d", report, re.MULTILINE)
        self.assertEqual(compared, rows, report)

    def test_loads_beside_etcd(self) -> None:
        loads = ["keys/get-1", "keys/cas-1", "keys/transfer-1/4-regions"]
        self.assert_measures([f"load/{load}" for load in loads])

    def test_calls_beside_another_build(self) -> None:
        self.assert_measures(["raw/get", "txn/get", "cli/get", "keys/watch/create"], f"--against={BINARY}")
