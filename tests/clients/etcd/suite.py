"""etcd's own tests, `common` and `e2e` of go.etcd.io/etcd/tests/v3, run unmodified with our binary under the name `etcd`.

They use fixed ports, so each test gets a network namespace. SUITE_ETCD names another binary, such as a real etcd.
"""

import functools
import os
import re
import subprocess
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import toolchains
from go_tests import HERE, etcd_tools, require_go
from harness import IS_LONG, environment
from toolchains import CACHE, run, skip_without

MODULE = "go.etcd.io/etcd/tests/v3"
# These cannot pass. TestAuthority reads the debug log of Go's HTTP/2 server and uses Unix sockets. TestAlarm fills the
# quota by overwriting one key, and history does not count here.
EXCLUDED = ["TestAlarm", "TestAuthority"]
SHORT = ["TestAuthTxn", "TestAuthPrefixPerm", "TestAuthLeaseRevoke", "TestAuthJWTOnly", "TestWatch"]
# These tests of `e2e` concern members, snapshots, restores, TLS and authentication.
RUNBOOKS = re.compile(r"Member|Reconfig|Learner|Snapshot|Restore|Issue6361|ForceNew|TLS|Cipher|CRL|EtcdPeer|Auth")
SHORT_RUNBOOKS = ["TestMemberReplace", "TestIssue6361", "TestCtlV3MemberPromoteWithAuthFromFollower"]
# The tests have deadlines of some seconds, but most of their time is the wait for the last members to stop.
TESTS_AT_ONCE = 3 if IS_LONG else 1
# These need most of their deadlines, and so all processors.
ALONE = ("TestVerifyHashKV", "TestDefragOnline", "TestKV", "TestCtlV3AuthFromKeyPerm", "TestCtlV3AuthCertCNWithWith")
IN_NAMESPACE = [
    "unshare",
    "--net",
    "--pid",
    "--kill-child",
    "--mount-proc",
    "sh",
    "-c",
    'ip link set lo up && "$@"',
    "sh",
]


@functools.cache
def suite_tests(package):
    require_go()
    binary = CACHE / f"etcd-suite-{package}"
    toolchains.go("test", "-c", "-vet=off", "-tags=e2e", "-o", binary, f"{MODULE}/{package}", cwd=HERE / "suite")
    return binary


def runbooks_left_out():
    """The names in the file, without its comments."""
    return re.findall(r"(?m)^Test\w+", (HERE / "suite/left_out.txt").read_text())


def cases(output, verdict):
    """The tests and subtests with this verdict that have no subtests themselves."""
    names = re.findall(rf"^ *--- {verdict}: (\S+)", output, re.MULTILINE)
    return [name for name in names if f": {name}/" not in output]


class Suite(unittest.TestCase):
    def test_the_tests_of_clients_pass(self):
        def choose(names):
            self.assertLessEqual({*SHORT, *EXCLUDED}, set(names))
            return [name for name in names if name not in EXCLUDED] if IS_LONG else SHORT

        self.run_package("common", choose)

    def test_the_tests_of_runbooks_pass(self):
        def choose(names):
            left_out = runbooks_left_out()
            self.assertLessEqual(set(left_out), set(names))
            chosen = [name for name in names if RUNBOOKS.search(name) and name not in left_out]
            return chosen if IS_LONG else SHORT_RUNBOOKS

        self.run_package("e2e", choose)

    def run_package(self, package, choose):
        skip_without("root on Linux", subprocess.run(["env", *IN_NAMESPACE, "true"], check=False).returncode == 0)
        programs = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="flotilla-test-")))
        (programs / "etcd").symlink_to(Path(os.environ.get("SUITE_ETCD") or os.environ["FLOTILLA_BIN"]).resolve())
        for tool in etcd_tools():
            (programs / tool.name).symlink_to(tool)
        command = [*IN_NAMESPACE, suite_tests(package), f"-bin-dir={programs}", "-test.v", "-test.timeout=30m"]
        # The tests find their certificates from the directory of their source.
        source = Path(run("go", "list", "-m", "-f", "{{.Dir}}", MODULE, cwd=HERE / "suite").strip(), package)
        options = {"cwd": source, "env": environment()}
        names = re.findall(r"^Test\w+", run(*command, "-test.list=.", **options), re.MULTILINE)

        def run_one(name):
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "errors": "replace"}
            done = subprocess.run([*command, f"-test.run=^{name}$"], check=False, **pipes, **options)
            if done.returncode:
                print(done.stdout, flush=True)
            return done

        chosen = choose(names)
        runs = {name: run_one(name) for name in chosen if name.startswith(ALONE)}
        others = [name for name in chosen if name not in runs]
        with ThreadPoolExecutor(TESTS_AT_ONCE) as pool:
            runs.update(zip(others, pool.map(run_one, others)))
        output = "".join(done.stdout for done in runs.values())
        print(f"{len(cases(output, 'PASS'))} cases pass, {len(cases(output, 'SKIP'))} skip themselves")
        self.assertEqual([name for name, done in runs.items() if done.returncode], [], cases(output, "FAIL"))
