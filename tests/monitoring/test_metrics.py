"""The metrics and the dashboard, with Prometheus and promtool."""

import functools
import json
import pathlib
import re
import subprocess
import unittest

from harness import Playground, Prometheus, http, is_ready, require, wait_until

DASHBOARD = pathlib.Path(__file__).parents[2] / "docs/dashboard.json"
ALERTS = DASHBOARD.with_name("alerts.yml")
SYNC_DELAY_MS = 20


class Metrics(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        require("prometheus", "promtool")
        slow_disks = f"--store-setting=log_sync_delay_ms={SYNC_DELAY_MS}"
        cls.cluster = cls.enterClassContext(Playground("--schedulers=3", slow_disks))
        cls.prometheus = cls.enterClassContext(Prometheus(list(cls.cluster.addresses.values())))

    def send_requests(self):
        for command in (["put", "a", "1"], ["get", "a"], ["txn", "put b 2"]):
            self.cluster.run(*command)

    def expect(self, query):
        wait_until(f"`{query}` has data", lambda: self.prometheus.values(query) or self.send_requests())

    def test_promtool_has_no_complaint(self):
        self.expect("sum(up) == 6")
        self.send_requests()
        for name, address in self.cluster.addresses.items():
            text = http(f"http://{address}/metrics")
            self.assertNotRegex(text, r"(?m)^# HELP \S+ *$", "a metric has no help text")
            check = subprocess.run(
                ["promtool", "check", "metrics"], input=text, text=True, capture_output=True, check=False
            )
            self.assertEqual((check.returncode, check.stdout + check.stderr), (0, ""), name)

    def test_every_query_of_the_dashboard_has_data(self):
        dashboard = json.loads(DASHBOARD.read_text())
        queries = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
        self.assertGreater(len(queries), 10)
        for query in queries:
            self.expect(query.replace("$__rate_interval", "1m").replace("$job", "flotilla"))

    def test_the_alerts_are_valid_and_their_metrics_have_data(self) -> None:
        subprocess.run(["promtool", "check", "rules", ALERTS], capture_output=True, check=True)
        queries = re.findall(r"expr: (.*) > \d+", ALERTS.read_text())
        self.assertTrue(queries)
        # Only a node that waits for its cluster has this metric.
        queries.remove("flotilla_scheduler_awaits_cluster")
        for query in queries:
            self.expect(query)

    def test_only_a_lasting_need_among_three_machines_or_zones_is_an_alert(self):
        def case(gauge, alert, total, needed, fires):
            series = {gauge: f"{total}x20", f"{gauge}_needed": needed}
            firing = f'count(ALERTS{{alertname="{alert}", alertstate="firing"}})'
            return {
                "interval": "1m",
                "input_series": [{"series": f"flotilla_scheduler_{name}", "values": v} for name, v in series.items()],
                "promql_expr_test": [{"expr": firing, "eval_time": "20m", "exp_samples": [{"value": 1}] * fires}],
            }

        alerts = {"machines": "FlotillaMachineMayNotFail", "domains": "FlotillaZoneMayNotFail"}
        situations = [(3, "2x20", True), (2, "2x20", False), (3, "0x20", False), (3, "0x10 2x10", False)]
        cases = [case(*alert, *situation) for alert in alerts.items() for situation in situations]
        path = self.prometheus.dir / "cases.yml"
        path.write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": cases}))
        check = subprocess.run(["promtool", "test", "rules", path], text=True, capture_output=True, check=False)
        self.assertEqual(check.returncode, 0, check.stdout + check.stderr)

    def test_histograms_show_slow_disks(self):
        delay = SYNC_DELAY_MS / 1000
        median = 'histogram_quantile(0.5, flotilla_request_duration_seconds_bucket{request="%s"})'
        self.expect(f"histogram_quantile(0.5, flotilla_log_sync_duration_seconds_bucket) > {delay} < 5")
        self.expect(f"{median % 'KvPrewrite'} > {delay} < 5")
        self.expect(f"{median % 'RawGet'} < {delay}")
        self.expect('flotilla_scheduler_request_duration_seconds_count{request="StoreHeartbeat"} > 0')
        for queue in ("store", "log", "apply"):
            self.expect(f'flotilla_queue_length_sum{{queue="{queue}"}} > 0')
        self.expect("flotilla_writes_total > 0")

    def test_a_lost_follower_lags_until_it_is_back(self):
        lag = f'max(flotilla_follower_lag_max_entries{{store="{self.cluster.store_id("store-3")}"}})'
        self.cluster.run("playground", "kill", "store-3")
        self.expect(f"{lag} > 10")
        self.expect("histogram_quantile(1, flotilla_follower_lag_entries_bucket) > 10")
        self.expect("flotilla_scheduler_stores_silent == 1")
        self.expect("flotilla_scheduler_machines == 6 and flotilla_scheduler_machines_needed >= 2")
        self.cluster.run("playground", "start", "store-3")
        self.expect(f"{lag} < 3")
        self.expect("flotilla_scheduler_machines_needed == 0")

    def test_only_a_killed_gateway_counts_as_silent(self):
        stopped = self.cluster.start_gateway()
        killed = self.cluster.start_gateway()
        self.expect("flotilla_scheduler_gateways_running == 2")
        for gateway in self.cluster.status()["gateways"]:
            wait_until("the gateways are ready", functools.partial(is_ready, gateway["address"]))
        stopped.terminate()
        killed.kill()
        self.expect("flotilla_scheduler_gateways_running == 0 and flotilla_scheduler_gateways_silent == 1")
        self.cluster.run("status")
        status = json.loads(self.cluster.attempt("status", "-o", "json").stdout)
        self.assertEqual([gateway["state"] for gateway in status["gateways"]], ["silent"])
        self.assertIn("is silent, which leaves 0 gateways", str(status["warnings"]))
