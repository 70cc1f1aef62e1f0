"""What holds only for the TypeScript client: its package, and calls that only a program in JavaScript can make."""

import json
import unittest

from harness import cluster
from packages import installed
from toolchains import run


class TypeScriptPackage(unittest.TestCase):
    def test_npm_refuses_to_publish_the_package(self):
        manifest = installed("typescript") / "node_modules/flotilla-client/package.json"
        self.assertIs(json.loads(manifest.read_text()).get("private"), True)

    def test_the_interface(self):
        run("node", installed("typescript") / "dist/interface.js", cluster().endpoint)
