"""Compiles and runs the tests that are written in Go: Kubernetes' storage tests, and those on etcd's client."""

import functools
import re
import shutil
import subprocess
import tempfile
import unittest
from collections import namedtuple
from pathlib import Path

import binaries
import toolchains
from flotilla_cluster import Cluster
from harness import IS_LONG, environment
from processes import Failure
from toolchains import CACHE, require, run, skip_without

HERE = Path(__file__).resolve().parent
STORAGE_PACKAGE = "k8s.io/apiserver/pkg/storage/etcd3"
# The tests of that package call this many `Run…` functions of k8s.io/apiserver/pkg/storage/testing.
STORAGE_FUNCTIONS_MIN = 59
# Only tests that hang run this long. Go then prints all stacks.
SECONDS_MAX = 3600 if IS_LONG else 900

# Data directories of these releases must move in, as must those of 3.4 and of the release in tests/bench/etcd.
# From 3.5.1 to 3.5.19, etcd does not update the members in its database.
EARLIER_RELEASES = ["3.5.16", "3.5.37", "3.6.18"]

Tools = namedtuple("Tools", "etcdctl etcdutl")


def require_go():
    # From 1.21 on, Go downloads the toolchain that a module asks for.
    require("Go 1.21", shutil.which("go") and int(re.findall(r"go1\.(\d+)", run("go", "version"))[0]) >= 21)


def compile_tests(module, package):
    require_go()
    binary = CACHE / f"etcd-{module}"
    toolchains.go("test", "-c", "-vet=off", "-o", binary, package, cwd=HERE / module)
    return binary


@functools.cache
def storage_tests():
    return compile_tests("kubernetes", STORAGE_PACKAGE)


@functools.cache
def client_tests():
    return compile_tests("go", ".")


@functools.cache
def etcd_tools():
    require_go()
    tools = Tools(CACHE / "etcdctl", CACHE / "etcdutl")
    for tool in tools:
        toolchains.go("build", "-o", tool, f"go.etcd.io/etcd/{tool.name}/v3", cwd=HERE / "suite")
    return tools


def real_etcd():
    require_go()
    try:
        return binaries.etcd()
    except Failure as failure:
        raise AssertionError(failure) from failure


def earlier_etcd(version):
    require_go()
    binary = CACHE / f"etcd-{version}"
    if not binary.exists():
        server = "go.etcd.io/etcd/server/v3"
        with tempfile.TemporaryDirectory() as module:
            run("go", "mod", "init", "release", cwd=module)
            run("go", "get", f"{server}@v{version}", cwd=module)
            # Without optimization, it compiles in about half the time.
            run("go", "build", "-mod=mod", "-gcflags=all=-N -l", "-buildvcs=false", "-o", binary, server, cwd=module)
    return binary


def programs_of_etcd():
    return {"ETCD_BIN": str(real_etcd()), "ETCDUTL_BIN": str(etcd_tools().etcdutl)}


def run_tests(binary, *flags, **variables):
    """Returns the names of the tests and subtests that have passed, and of the skipped ones. None may fail."""
    command = [binary, "-test.v", f"-test.timeout={SECONDS_MAX}s", *flags]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "errors": "replace"}
    done = subprocess.run(command, env=environment(**variables), timeout=SECONDS_MAX + 60, check=False, **output)
    passed, skipped, failed = (
        set(re.findall(rf"^ *--- {verdict}: (\S+)", done.stdout, re.MULTILINE)) for verdict in ["PASS", "SKIP", "FAIL"]
    )
    assert done.returncode == 0, f"{done.stdout}\nexit code {done.returncode}; failed: {sorted(failed)}"
    return passed, skipped


def storage_functions():
    """Maps each test of the storage package to the shared test functions that it calls."""
    directory = run("go", "list", "-f", "{{.Dir}}", STORAGE_PACKAGE, cwd=HERE / "kubernetes").strip()
    source = "".join(file.read_text() for file in Path(directory).glob("*_test.go"))
    tests = re.findall(r"^func (Test\w+)\(t \*testing\.T\)(.*?)^}", source, re.MULTILINE | re.DOTALL)
    return {name: set(re.findall(r"storagetesting\.(Run\w+)", body)) for name, body in tests}


class Storage(unittest.TestCase):
    def test_the_storage_tests_of_kubernetes_pass(self):
        binary, functions = storage_tests(), storage_functions()
        with Cluster(nodes=3) as cluster:
            passed, skipped = run_tests(binary, FLOTILLA_ENDPOINTS=",".join(cluster.endpoints))
        # Kubernetes supports these three cases only in its cache, and skips them with any storage.
        self.assertEqual([name.endswith("sendInitialEvents=true,_RV=beforeResync") for name in skipped], [True] * 3)
        self.assertEqual(set(functions) - passed, set())
        called = set().union(*functions.values())
        self.assertGreaterEqual(len(called), STORAGE_FUNCTIONS_MIN)
        print(f"{len(functions)} tests, {len(passed)} with their subtests, have called {len(called)} shared functions")


class GoClient(unittest.TestCase):
    def test_the_go_client_beside_a_real_etcd(self):
        passed, skipped = run_tests(
            client_tests(), f"-test.short={not IS_LONG}", "-test.skip=TestReleases", **programs_of_etcd()
        )
        self.assertTrue(passed)
        if IS_LONG:
            self.assertEqual(skipped, set())


class Releases(unittest.TestCase):
    def test_the_directories_of_all_releases_move_in(self):
        skip_without("--long", IS_LONG)
        programs = {
            # Version 3.4 is no Go module.
            "3.4.16": toolchains.conda_programs("ETCD_3_4_BIN", "etcd", ["etcd=3.4.16"]) / "etcd",
            **{version: earlier_etcd(version) for version in EARLIER_RELEASES},
            "3.7": real_etcd(),
        }
        releases = ",".join(f"{version}={program}" for version, program in programs.items())
        passed, skipped = run_tests(
            client_tests(), "-test.run=TestReleases", ETCD_BIN=str(real_etcd()), ETCD_RELEASES=releases
        )
        self.assertEqual(skipped, set())
        self.assertEqual({name.split("/")[1] for name in passed if "/" in name}, set(programs))
