"""A client leaves an endpoint that is dead, paused or silent, and reports it when there is no other."""

import socket
import unittest

from forwarder import Forwarder
from harness import Case, cluster, control
from polling import retry


class ForwardedCase(Case):
    def behind_forwarders(self, nodes=3, **options):
        """Returns a driver, and a port for each node. The ports tell which node the client has chosen."""
        ports = [self.enterContext(Forwarder(lambda _, node=node: node)) for node in cluster().endpoints[:nodes]]
        return self.driver([port.endpoint for port in ports], **options), ports

    def chosen(self, ports):
        return max(range(len(ports)), key=lambda index: ports[index].connected)


class Failover(ForwardedCase):
    def dead_endpoint(self):
        # The port is bound and does not listen, so no other process can take it.
        port = self.enterContext(socket.socket())
        port.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{port.getsockname()[1]}"

    def test_dead_endpoints_are_skipped(self):
        endpoints = [*(self.dead_endpoint() for _ in range(5)), cluster().endpoints[0]]
        writer, watcher = self.driver(endpoints), self.driver(endpoints)
        watcher.call("watch", range={"prefix": self.prefix})
        version = writer.call("add", key=self.prefix, amount=1)["version"]
        self.assertEqual(watcher.changes(version), [(self.prefix, b"1", int(version))])

    def test_without_a_connection_nothing_was_sent(self):
        db, [port] = self.behind_forwarders(nodes=1, timeout=1)
        # The client then has an `at`, so its next call is the commit itself.
        retry(lambda: db.value(self.prefix), (AssertionError,))
        port.close()
        self.assert_error(db.attempt("get", key=self.prefix), "Unavailable")
        self.assert_error(db.attempt("put", key=self.prefix, value=b""), "Unavailable")
        self.assert_error(db.attempt("watch", range={"prefix": self.prefix}), "Unavailable")

    def test_a_client_stays_at_a_node_until_that_is_paused(self):
        db, ports = self.behind_forwarders()
        slow_calls = 0
        for _ in range(5):
            db.call("add", key=self.prefix, amount=1)
            slow_calls += db.was_slow
        if not slow_calls:
            self.assertEqual(sum(port.connected > 0 for port in ports), 1)
        node = self.chosen(ports)
        control("pause", node)
        try:
            db.call("add", key=self.prefix, amount=1)
            self.assertEqual(db.value(self.prefix), b"6")
        finally:
            control("resume", node)
        # The node now gets the copy that was waiting for it.
        self.assertEqual(self.driver([cluster().endpoints[node]]).value(self.prefix), b"6")


class Silence(ForwardedCase):
    """A client waits 25 seconds for a silent watch. So `run` begins this test before all others, and ends it last."""

    def begin(self):
        self.error = None
        try:
            self.db, ports = self.behind_forwarders()
            self.db.call("watch", range={"prefix": self.prefix})
            ports[self.chosen(ports)].flowing.clear()
            self.version = self.driver().call("put", key=self.prefix, value=b"1")["version"]
        except (unittest.SkipTest, AssertionError) as error:
            self.error = error

    def test_a_silent_watch_resumes_at_another_node(self):
        if self.error:
            raise self.error
        self.assertEqual(self.db.changes(self.version), [(self.prefix, b"1", int(self.version))])
