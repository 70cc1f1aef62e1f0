"""The status page and Prometheus for a cluster with a token."""

import subprocess
import unittest

from harness import BINARY, Browser, Node, Program, Prometheus, require, wait_until


class Token(unittest.TestCase):
    def setUp(self):
        self.operator = self.enterContext(Program())
        self.token_file = self.operator.dir / "token"
        self.token_file.write_text(self.flotilla("token", "create"))
        self.operator.env["FLOTILLA_TOKEN_FILE"] = str(self.token_file)
        self.node = self.enterContext(Node(f"--token-file={self.token_file}"))

    def flotilla(self, *args):
        return subprocess.check_output([BINARY, *args], env=self.operator.env, cwd=self.operator.dir, text=True)

    def test_a_browser_without_a_certificate_sees_the_page(self):
        browser = self.enterContext(Browser())
        url = self.operator.start([BINARY, "page", "-e", self.node.address], r"http://\S+/\n")[0].strip()
        browser.open(url)
        browser.expect("#health", r"^(Healthy|Store \d+ is low on space)$")
        browser.expect("body", self.node.address)

    def test_prometheus_scrapes_with_the_certificate_of_a_monitor(self):
        require("prometheus")
        self.flotilla("cert", "create", "certs", "--client", "prometheus", "--role", "monitor")
        files = {"ca_file": "ca.pem", "cert_file": "prometheus.pem", "key_file": "prometheus.key"}
        tls = {name: str(self.operator.dir / "certs" / file) for name, file in files.items()}
        prometheus = self.enterContext(Prometheus([self.node.address], scheme="https", tls_config=tls))
        wait_until("the metrics arrive", lambda: prometheus.values("flotilla_security_reload_failed") == ["0"])
