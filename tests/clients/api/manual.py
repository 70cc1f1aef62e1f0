"""The programs of docs/use/programs.md and of the README run as they are printed, on the installed packages."""

import os
import re
import shutil
import tempfile
import unittest
from pathlib import Path

import toolchains
from packages import installed
from playground import Playground
from toolchains import CHECKOUT, run


def program(language: str, page: str = "docs/use/programs.md") -> str:
    [text] = re.findall(rf"(?ms)^```{language}\n(.*?)^```", (CHECKOUT / page).read_text())
    return str(text)


class Manual(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.cluster = self.enterContext(Playground(nodes=1))

    def check(self, *command: str | Path) -> None:
        environment = {**os.environ, "FLOTILLA_ENDPOINTS": self.cluster.endpoint}
        self.assertEqual(run(*command, env=environment, timeout=120), "order/7 pears\n")

    def test_python(self) -> None:
        self.check(installed("python") / "venv/bin/python", "-c", program("python"))

    def test_go(self) -> None:
        for name in ["go.mod", "go.sum"]:
            shutil.copy(installed("go") / "source" / name, self.directory)
        (self.directory / "main.go").write_text(program("go"))
        run("go", "mod", "edit", f"-replace=flotilla.invalid/flotilla={installed('go')}/client", cwd=self.directory)
        toolchains.go("build", "-o", "shop", cwd=self.directory)
        self.check(self.directory / "shop")

    def test_typescript(self) -> None:
        (self.directory / "node_modules").symlink_to(installed("typescript") / "node_modules")
        (self.directory / "shop.mts").write_text(program("ts"))
        self.check("node", self.directory / "shop.mts")

    def test_python_and_curl_of_the_readme(self) -> None:
        text = program("python", "README.md").replace("127.0.0.1:2379", self.cluster.endpoint)
        self.assertEqual(run(installed("python") / "venv/bin/python", "-c", text), "b'2'\n")
        commands = re.findall(r"(?m)^\$ (curl .*)", (CHECKOUT / "README.md").read_text())
        printed = run("bash", "-ec", "\n".join(commands).replace("127.0.0.1:2379", self.cluster.endpoint))
        self.assertIn('"key":"stock/pears","value":"7"', printed)
