"""What holds only for the TypeScript client: its package, and calls that only a program in JavaScript can make."""

import unittest

from harness import cluster
from packages import installed
from toolchains import run


class TypeScriptPackage(unittest.TestCase):
    def test_the_interface(self):
        run("node", installed("typescript") / "dist/interface.js", cluster().endpoint)
