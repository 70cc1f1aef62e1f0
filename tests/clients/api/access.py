"""Mutual TLS with the certificates of a token, and the rights that they state."""

import atexit
import functools
import os
import socket
import subprocess
import tempfile
from pathlib import Path

from harness import Case, step
from polling import retry
from toolchains import run

CERTIFICATES = {"all": [], "shop": ["--prefix", "shop/"], "reader": ["--role", "read-only"]}


class ClosedNode:
    """A node with a token. It ends with this process, when its stdin is closed."""

    def __init__(self):
        self.directory = tempfile.TemporaryDirectory()
        self.path = Path(self.directory.name)
        binary = os.environ.get("FLOTILLA_BIN", "flotilla")
        clean = {name: value for name, value in os.environ.items() if not name.startswith("FLOTILLA_")}
        ours, foreign = ({**clean, "FLOTILLA_TOKEN": run(binary, "token", "create").strip()} for _ in range(2))
        for name, options in CERTIFICATES.items():
            run(binary, "cert", "create", self.path / "ours", "--client", name, *options, env=ours)
        run(binary, "cert", "create", self.path / "foreign", "--client", "all", env=foreign)
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.endpoint = f"127.0.0.1:{free.getsockname()[1]}"
        command = [binary, "node", "--with-parent", f"--addr={self.endpoint}", f"--data-dir={self.path}/data"]
        with (self.path / "log").open("w") as log:
            self.process = subprocess.Popen(
                [*command, "--reserve-disk-bytes=0"], env=ours, stdin=subprocess.PIPE, stdout=log, stderr=log
            )
        atexit.register(self.stop)
        retry(lambda: run(binary, "-e", self.endpoint, "tso", env=ours), (AssertionError,), precondition=self.check)

    def check(self):
        assert self.process.poll() is None, (self.path / "log").read_text()

    def stop(self):
        self.process.kill()
        self.process.communicate()
        self.directory.cleanup()


closed_node = functools.cache(ClosedNode)


class Access(Case):
    def holder(self, name, authority="ours", issuer="ours", **options):
        path = closed_node().path
        files = {"TLS_CA": f"{authority}/ca.pem", "TLS_CERT": f"{issuer}/{name}.pem", "TLS_KEY": f"{issuer}/{name}.key"}
        variables = {variable: str(path / file) for variable, file in files.items()}
        return self.driver([closed_node().endpoint], **variables, **options)

    def test_a_prefix_bounds_reads_writes_and_watches(self):
        shop, inside, outside = self.holder("shop"), b"shop/" + self.prefix, self.prefix
        shop.call("watch", range={"prefix": inside})
        shop.call("put", key=inside, value=b"1", if_version="0")
        scans = [step("scan", range={"prefix": b"shop/"}, reverse=back, limit=1) for back in (False, True)]
        steps = [*scans, step("scan", range={"prefix": b"shop/"}), step("add", key=inside, amount=1)]
        shop.call("transact", steps=steps)
        version = shop.call("delete_range", range={"prefix": inside})["version"]
        self.assertEqual([value for _, value, _ in shop.changes(version)], [b"1", b"2", None])
        shop.call("unwatch")
        for op, fields in [
            ("get", {"key": outside}),
            ("scan", {"range": {"prefix": b"sho"}}),
            ("put", {"key": outside, "value": b""}),
            ("delete_range", {"range": {"start": b"shop/"}}),
            ("transact", {"steps": [step("put", key=key, value=b"") for key in (inside, outside)]}),
        ]:
            with self.subTest(op):
                self.assert_refused(shop, op, **fields)
        self.assertEqual(self.holder("all").call("get_many", keys=[inside, outside])["rows"], [])
        # On a slow machine, a watch may have its first batch, which is empty, before it is refused.
        answer = shop.attempt("watch", range={"prefix": outside})
        version = self.holder("all").call("put", key=outside, value=b"secret")["version"]
        self.assert_error(answer or shop.attempt("changes", until=version), "Refused")

    def test_a_reader_reads_and_watches_but_cannot_write(self):
        reader, key = self.holder("reader"), self.prefix
        reader.call("watch", range={"prefix": key})
        version = self.holder("all").call("put", key=key, value=b"1")["version"]
        self.assertEqual(reader.changes(version), [(key, b"1", int(version))])
        self.assertEqual(reader.call("transact", steps=[step("get", key=key)])["results"], [[key.hex(), b"1".hex()]])
        self.assert_refused(reader, "add", key=key, amount=1)
        self.assertEqual(reader.value(key), b"1")

    def test_both_sides_check_the_certificate(self):
        # gRPC would log each failed handshake.
        drivers = [
            self.holder("all", timeout=0.5, GRPC_VERBOSITY="NONE", **{side: "foreign"})
            for side in ("authority", "issuer")
        ]
        for driver in [*drivers, self.driver([closed_node().endpoint], timeout=0.5)]:
            self.assertIn(driver.attempt("put", key=self.prefix, value=b"").get("error"), ["Unavailable", "Refused"])
        self.assertIsNone(self.holder("all").value(self.prefix))
