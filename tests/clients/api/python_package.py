"""What holds only for the Python client: its wheel, its generated code, its fixtures for pytest, and its cost."""

import json
import os
import sys
import tempfile
import unittest
import zipfile

from harness import cluster
from packages import installed, python_tools
from toolchains import CHECKOUT, run

COST_RATIO_MAX = 2


def python(*arguments, **options):
    return run(installed("python") / "venv/bin/python", *arguments, **options)


class PythonPackage(unittest.TestCase):
    def test_the_wheel_is_pure_and_typed_and_has_its_license(self):
        [wheel] = installed("python").glob("*.whl")
        self.assertRegex(wheel.name, r"^flotilla_client-[\d.]+-py3-none-any\.whl$")
        with zipfile.ZipFile(wheel) as archive:
            self.assertLessEqual({"flotilla/py.typed", "flotilla/_proto/keys_pb2.pyi"}, set(archive.namelist()))
            [name] = [name for name in archive.namelist() if name.endswith("/LICENSE")]
            self.assertEqual(archive.read(name), (CHECKOUT / "LICENSE").read_bytes())

    def test_the_generated_code_is_current(self):
        tools = {**os.environ, "PYTHONPATH": str(python_tools())}
        run(sys.executable, CHECKOUT / "clients/python/generate", "--check", env=tools)

    def test_a_program_may_also_load_the_protos_of_the_project(self):
        with tempfile.TemporaryDirectory() as directory:
            # Under another name, the same messages would be duplicates in a shared pool.
            os.symlink(CHECKOUT / "proto/proto/keys.proto", f"{directory}/mine.proto")
            paths = f"{python_tools()}:{directory}:{CHECKOUT}/proto/proto"
            program = "import flotilla, grpc; grpc.protos('flotilla.proto'); grpc.protos('mine.proto'); flotilla.Put"
            python("-c", program, env={**os.environ, "PYTHONPATH": paths})

    def test_the_interface_with_the_fixtures_for_pytest(self):
        python("-m", "pytest", "-q", "-p", "no:cacheprovider", "test_interface.py", cwd=installed("python"))

    def test_the_readme_runs(self):
        program = (CHECKOUT / "clients/python/README.md").read_text().split("```python\n")[1].partition("```")[0]
        printed = python("-c", program.replace("127.0.0.1:2379", cluster().endpoint))
        self.assertIn("Change(key=b'order/7', value=b'pears'", printed)

    def test_a_page_and_a_commit_cost_little_more_than_the_bare_call(self):
        figures = json.loads(python(installed("python") / "cost.py", cluster().endpoint))
        print(figures, file=sys.stderr)
        for calls in figures.values():
            for figure in calls.values():
                self.assertLessEqual(figure["ratio"], COST_RATIO_MAX, figures)
