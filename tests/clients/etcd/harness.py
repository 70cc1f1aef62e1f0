"""A cluster with gateways, and the polling that the tests of this folder share."""

import http.client
import json
import os
import re
import sys
import time
from urllib.parse import urlsplit

from flotilla_cluster import Cluster
from toolchains import run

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
    deadline = time.monotonic() + STEP_SECONDS_MAX
    while True:
        try:
            return check(*args)
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.2)


def metric(gateway, name):
    connection = http.client.HTTPConnection(urlsplit(gateway).netloc, timeout=STEP_SECONDS_MAX)
    try:
        connection.request("GET", "/metrics")
        text = connection.getresponse().read().decode()
    finally:
        connection.close()
    [value] = re.findall(rf"^flotilla_etcd_{name} (\d+)$", text, re.MULTILINE)
    return int(value)


class Playground(Cluster):
    """Three stores and two gateways. Leaders move only when a test kills them."""

    def __init__(self):
        super().__init__(args=["--etcd=2"])
        for motive in ("balance-leader", "balance-hot"):
            self.flotilla("balance", "pause", motive)

    def flotilla(self, *args):
        variables = environment(FLOTILLA_ENDPOINTS=",".join(self.endpoints))
        return run(os.environ["FLOTILLA_BIN"], "--output=json", "--timeout=1m", *args, env=variables)

    def log_leader(self):
        """The name of the store that leads the region to which the gateways commit."""
        region = json.loads(self.flotilla("region", "of-key", "--txn", LOG_END))
        stores = json.loads(self.flotilla("store", "ls"))
        names = [store["labels"]["process"] for store in stores if store["id"] == region["leader_store"]]
        assert names, f"no leader is known: {region}"
        return names[0]
