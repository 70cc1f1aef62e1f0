"""The README's commands and the first steps, typed into a clean host that has only the package."""

import json
import re
import time
from unittest import TestCase

from harness import documented, eventually, packages
from host import Host, debian

SECONDS_MAX = 600
KILLED_STORE = "127.0.0.1:20160"


class Readme(TestCase):
    def check_page(self, silent, event):
        self.assertIn("<html", self.host.fetch(self.page, "/"))
        status = json.loads(self.host.fetch(self.page, "/api/v1/status"))
        self.assertEqual([store["address"] for store in status["stores"] if store["is_silent"]], silent)
        self.assertIn(event, [event["kind"] for event in status["events"]])

    def test_from_the_package_to_a_restored_backup(self):
        steps = documented("docs/use/first-steps.md", "Install and run it")
        self.page = re.search(r"http://([^/]+)/", str(steps))[1]
        host = self.host = Host(self, debian())
        host.copy(packages(), "target/package")
        # What must come true after some of the commands, in their order.
        checks = [
            ("playground kill", lambda: self.check_page([KILLED_STORE], "store_lost")),
            ("doctor", lambda: host.sh("flotilla doctor", code=7, expect=KILLED_STORE)),
            ("playground start", lambda: self.check_page([], "store_back")),
            ("doctor", lambda: host.sh("flotilla doctor", expect="back")),
            ("--ephemeral", lambda: host.sh("flotilla get greeting", code=3)),
            ("backup restore", lambda: host.sh("flotilla get order/17 --at now", expect="apples")),
            ("kill %", host.assert_no_processes),
        ]
        started = time.monotonic()
        for command, shown in steps:
            host.type(command, shown)
            if checks and checks[0][0] in command:
                eventually(checks.pop(0)[1])
        self.assertEqual([step for step, _ in checks], [], "steps that the page lacks")
        self.assertLess(time.monotonic() - started, SECONDS_MAX)

    def test_put_get_scan_and_delete(self):
        host = Host(self, debian())
        host.copy(packages(), "target/package")
        install, playground, *_ = documented("docs/use/first-steps.md", "Install and run it")
        for command, shown in [install, playground, *documented("README.md", "From the command line")]:
            host.type(command, shown)
        host.sh("flotilla get greeting", code=3)
        host.sh("kill %1")
        eventually(host.assert_no_processes)
