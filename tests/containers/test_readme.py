"""The README's walk-through, typed into a clean container that has only the package."""

import json
import re
import time
from unittest import TestCase

from harness import Container, base_image, documented, eventually, packages

SECONDS_MAX = 600
KILLED_STORE = "127.0.0.1:20160"


class Readme(TestCase):
    def fetch(self, path):
        """A GET at the address that the README gives for the page."""
        connect = f"exec 3<>/dev/tcp/{self.page.replace(':', '/')}"
        request = rf"GET {path} HTTP/1.0\r\nHost: {self.page}\r\n\r\n"
        response = self.container.sh(f"({connect} && printf '{request}' >&3 && cat <&3)", expect=" 200 OK")
        return response.partition("\n\n")[2]

    def check_page(self, silent, event):
        self.assertIn("<html", self.fetch("/"))
        status = json.loads(self.fetch("/api/v1/status"))
        self.assertEqual([store["address"] for store in status["stores"] if store["is_silent"]], silent)
        self.assertIn(event, [event["kind"] for event in status["events"]])

    def test_from_the_package_to_a_restored_backup(self):
        steps = documented("README.md", "Install and run it")
        self.page = re.search(r"http://([^/]+)/", str(steps))[1]
        container = self.container = Container(self, base_image())
        container.copy(packages(), "target/package")
        # What must come true after some of the commands, in their order.
        checks = [
            ("playground kill", lambda: self.check_page([KILLED_STORE], "store_lost")),
            ("doctor", lambda: container.sh("flotilla doctor", code=7, expect=KILLED_STORE)),
            ("playground start", lambda: self.check_page([], "store_back")),
            ("doctor", lambda: container.sh("flotilla doctor", expect="back")),
            ("--ephemeral", lambda: container.sh("flotilla get greeting", code=3)),
            ("backup restore", lambda: container.sh("flotilla get order/17 --at now", expect="apples")),
            ("kill %", container.assert_no_processes),
        ]
        started = time.monotonic()
        for command, shown in steps:
            container.type(command, shown)
            if checks and checks[0][0] in command:
                eventually(checks.pop(0)[1])
        self.assertEqual([step for step, _ in checks], [], "steps that the README lacks")
        self.assertLess(time.monotonic() - started, SECONDS_MAX)
