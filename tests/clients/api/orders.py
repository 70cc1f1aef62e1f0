"""The service of examples/orders keeps its books while nodes are killed. drivers/python/shop_load.py checks them."""

import os
import subprocess
import threading
import unittest

from packages import installed
from playground import Playground
from polling import SECONDS_MAX
from toolchains import EXAMPLES, run

ORDERS_PER_PHASE = 15


class Orders(unittest.TestCase):
    def setUp(self):
        self.python = installed("python") / "venv/bin/python"

    def test_the_example_runs(self):
        with Playground(nodes=1) as cluster:
            printed = run(self.python, EXAMPLES / "orders/orders.py", env=cluster.environment("admin"))
        self.assertIn("in stock: {'pears': 7}", printed)

    def test_the_books_agree_after_a_kill(self):
        cluster = self.enterContext(Playground(nodes=3))
        cluster.flotilla("region", "split", "--txn", "order/")
        victim = cluster.leading_store("stock/", "--txn")
        command = [self.python, "-B", installed("python") / "shop_load.py", ",".join(cluster.endpoints)]
        environment = {**os.environ, "PYTHONPATH": str(EXAMPLES / "orders")}
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, env=environment, text=True) as load:
            deadline = threading.Timer(SECONDS_MAX, load.kill)
            deadline.start()
            self.addCleanup(deadline.cancel)
            for verb in ["kill", "start"]:
                for _ in range(ORDERS_PER_PHASE):
                    self.assertEqual(load.stdout.readline(), "placed\n")
                cluster.flotilla("playground", verb, victim)
            load.stdin.close()
            self.assertEqual(load.stdout.read().splitlines()[-1:], ["the books agree"])
