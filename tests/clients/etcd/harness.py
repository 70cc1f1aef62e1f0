"""A cluster of nodes, and the polling that the tests of this folder share."""

import http.client
import json
import os
import re
import sys
from urllib.parse import urlsplit

import playground
from polling import retry

IS_LONG = "--long" in sys.argv
# Only a test that fails waits this long.
STEP_SECONDS_MAX = 180
# This key lies in the region that holds the end of the gateways' log.
LOG_END = "etcd/l/g"


def environment(**more):
    """The environment without the caller's settings for Flotilla and etcdctl."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTILLA_", "ETCDCTL_"))}
    return {**kept, "FLOTILLA_BIN": os.environ["FLOTILLA_BIN"], **more}


def eventually(check, *args):
    """Repeats a call of `check` until it reaches its server and its assertions hold."""
    return retry(lambda: check(*args), (AssertionError, OSError), seconds=STEP_SECONDS_MAX)


def metric(gateway, name):
    connection = http.client.HTTPConnection(urlsplit(gateway).netloc, timeout=STEP_SECONDS_MAX)
    try:
        connection.request("GET", "/metrics")
        text = connection.getresponse().read().decode()
    finally:
        connection.close()
    found = re.search(rf"^flotilla_etcd_{name} (\d+)$", text, re.MULTILINE)
    assert found, f"the gateway at {gateway} has not started, or has no metric {name}"
    return int(found[1])


class Playground(playground.Playground):
    """Three nodes. Leaders move only when a test moves or kills them."""

    def __init__(self):
        super().__init__("--etcd", nodes=3)
        self.pause_leader_balancing()

    def move_log_leader(self, node):
        """Makes a node lead the region to which the gateways commit."""
        region = json.loads(self.flotilla("region", "of-key", "--txn", LOG_END))
        stores = json.loads(self.flotilla("store", "ls"))
        [store] = [store["id"] for store in stores if store["labels"]["process"] == node]
        if region["leader_store"] != store:
            self.flotilla("region", "transfer-leader", region["id"], store)
        assert self.leading_store(LOG_END, "--txn") == node
