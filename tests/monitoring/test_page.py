"""The status page in Chromium. With SCREENSHOTS=DIR, its four layouts are saved there."""

import itertools
import json
import os
import re
import ssl
import time
import unittest

from harness import ENTER, ESCAPE, HOME, RIGHT, TAB, Browser, Node, Playground, boundary, http, is_ready, wait_until

MARKUP = "<img src=x onerror=alert(1)>\"'&amp;" + "w" * 25

# The lowest contrast ratio (WCAG) of any text against the nearest opaque background.
CONTRAST = r"""(() => {
  const luminance = (colour) => colour.match(/[\d.]+/g).slice(0, 3)
    .map((c) => c <= 10 ? c / 3294 : ((c / 255 + 0.055) / 1.055) ** 2.4)
    .reduce((sum, c, at) => sum + c * [0.2126, 0.7152, 0.0722][at], 0.05);
  const behind = (node, colour = getComputedStyle(node).backgroundColor) =>
    colour.startsWith("rgb(") ? colour : behind(node.parentElement);
  return Math.min(...[...document.querySelectorAll("body *")]
    .filter((node) => node.lastChild?.data?.trim() && !node.closest("[style*=no-leader]"))
    .map((node) => luminance(getComputedStyle(node).color) / luminance(behind(node)))
    .map((ratio) => Math.max(ratio, 1 / ratio)));
})()"""


class Page(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.page = cls.enterClassContext(Browser())

    def start(self, *args, stores=3):
        self.cluster = self.enterContext(Playground(*args, stores=stores))
        self.addCleanup(self.page.open, "about:blank")
        self.cluster.run("balance", "pause")
        self.page.call("/se/log", type="browser")
        self.page.open(self.cluster.url)
        self.expect_all_well()
        return self.cluster, self.page

    def expect_all_well(self):
        # The disk of the machine may be nearly full.
        self.page.expect("#health", r"^(Healthy|(Store \d+ is low on space( · )?)+)$")

    def expect_event(self, pattern):
        """Also within a group that is folded."""
        wait_until(f"an event matches {pattern}", lambda: re.search(pattern, self.page.evaluate("events.textContent")))

    def within_two_seconds(self, attempt):
        """A loaded machine gets more attempts. The scheduler's unit tests check the worst case."""
        for number in range(5):
            seconds = attempt(number)
            print(f"{attempt.__name__} shown after {seconds:.2f} s", end="; ", flush=True)
            if seconds < 2:
                return
        self.fail("never within two seconds")

    def test_one_scan_is_not_drawn_as_all_the_work(self) -> None:
        cluster, page = self.start(stores=1)
        cluster.run("count")
        wait_until("the scan is measured", lambda: any(any(row["work"]) for row in cluster.status()["work_history"]))
        page.open(cluster.url)
        page.expect("#totals", "2 regions")
        self.assertTrue(page.evaluate("heat.hidden"))
        self.assertNotIn("of the work", page.text("#stores"))

    def test_a_killed_gateway_is_shown_and_leaves_the_cluster_healthy(self):
        cluster, page = self.start()
        gateway = cluster.start_gateway()
        address = page.expect("#gateways", r"(\S+)\s+running")[1]
        gateway.kill()
        page.expect("#gateways", "silent")
        page.expect("#findings", f"Note: the gateway at {address} is silent")
        self.expect_all_well()

    def test_each_node_is_one_row_that_says_whether_it_may_fail(self):
        def start(name, *args, address=None):
            return self.enterContext(Node(f"--name={name}", f"--labels=zone={name}", *args, address=address))

        page = self.page
        first = start("ash")
        join = f"--join={first.address}"
        self.addCleanup(page.open, "about:blank")
        wait_until("the first node is ready", lambda: is_ready(first.address))
        page.open(f"http://{first.address}/")
        page.expect("#tolerance", "^No machine may fail")
        start("beech", join)
        last = start("cedar", join)
        page.expect("#tolerance", "^Any one machine may fail · Any one zone may fail$")
        page.expect("#machines", r"^ash .*\nbeech .*\ncedar .*up\s+store \d+ · scheduler \(\w+\)\s+may fail\s*$")
        page.expect("#domains", r"zone=cedar.*may fail")
        store = page.expect("#stores", r"Store (\d+) \(cedar\)")[1]

        last.close()
        page.expect("#tolerance", "^2 of 3 machines may not fail · 2 of 3 zones may not fail$")
        page.expect("#machines", r"ash .*needed .* would lose its majority")
        page.expect("#health", rf"Store {store} \(cedar\) is silent")
        if directory := os.environ.get("SCREENSHOTS"):
            for width in (400, 1200):
                page.emulate(width, "light")
                page.screenshot(f"{directory}/nodes-{width}.png")

        # The node returns with an empty disk.
        start("cedar", join, address=last.address)
        page.expect("#tolerance", "^Any one machine may fail")
        wait_until(
            f"store {store} is not listed",
            lambda: f"Store {store}" not in page.text("#stores"),
            details=lambda: page.text("#stores"),
        )
        page.expect("#health", r"^(Healthy|(Store [^·]* is low on space( · )?)+)$")
        self.assertEqual(page.evaluate("[machines.rows.length, stores.children.length]"), [3, 3])

        page.click("#pause")
        markup = json.dumps(MARKUP + "$&")
        page.evaluate(f"[state.data.machines[0].name = state.data.domains[0].value = {markup}, render()]")
        for part in ("#machines", "#domains", "#stores", "#legend"):
            self.assertIn(MARKUP + "$&", page.text(part))
        page.emulate(400, "light")
        self.assertEqual(page.evaluate("document.querySelectorAll('main img').length"), 0)
        self.assertEqual(page.evaluate("document.documentElement.scrollWidth"), 400)

    def split(self, number):
        before = self.cluster.status()["regions"]["count"]
        started = time.monotonic()
        self.cluster.run("region", "split", f"m{number}")
        self.page.expect("#totals", f"^{before + 1} regions")
        seconds = time.monotonic() - started
        self.assertIn(f"From m{number};", self.page.evaluate("band.innerHTML"))
        return seconds

    def kill(self, _):
        self.expect_all_well()
        leaders = self.cluster.status()["band"][0]["leaders"]
        stores = {str(self.cluster.store_id(f"store-{n}")): f"store-{n}" for n in (1, 2, 3)}
        store = next(iter(leaders or stores))
        started = time.monotonic()
        self.cluster.run("playground", "kill", stores[store])
        self.page.expect("#health", f"Store {store} is silent")
        seconds = time.monotonic() - started
        self.page.expect(f"#store-{store}", f"(?s)(silent|disconnected).*process={stores[store]}")
        self.page.expect("#events", f"store {store} stopped sending heartbeats")
        self.cluster.run("put", "a", "1")
        self.expect_event(rf"elected store \d+ after store {store}")
        self.cluster.run("playground", "start", stores[store])
        self.page.expect("#events", f"store {store} is back")
        return seconds

    def test_a_split_a_killed_store_and_requests_show(self):
        cluster, page = self.start()
        self.within_two_seconds(self.split)
        self.expect_event("split off from region")
        self.within_two_seconds(self.kill)

        def all_plots_have_a_peak():
            cluster.run("put", "a", "1")
            cluster.run("get", "a")
            return not any(empty in page.text("#plots") for empty in ("peak 0/s", "peak –"))

        wait_until("all plots have a peak", all_plots_have_a_peak, details=lambda: page.text("#plots"))
        page.expect("#stores", r"(?s)Memory\s+[1-9][\d.]* MiB.*[1-9][\d.]* \w+ own.*iB free")

    def test_conflicts_are_listed_with_their_caller_and_their_key_as_text(self) -> None:
        cluster, page = self.start(stores=1)
        cluster.run("put", MARKUP, "1")
        wait_until("a swap fails", lambda: cluster.attempt("cas", MARKUP, "2", "3").returncode == 6)
        page.expect("#problems", rf"\d+ conflicts?\s+{re.escape(MARKUP)}\s+127\.0\.0\.1\s+CompareAndSwap")
        self.assertEqual(page.evaluate("problems.querySelectorAll('img').length"), 0)
        for width, scheme in [(320, "dark"), (1280, "light")]:
            page.emulate(width, scheme)
            self.assertLessEqual(page.evaluate("document.documentElement.scrollWidth"), width)
            self.assertGreaterEqual(page.evaluate(CONTRAST), 4.5)

    def test_axes_and_disk_bars_match_the_numbers(self):
        _, page = self.start(stores=1)
        page.click("#pause")
        page.evaluate("""(() => {
          state.data.history = [0, 150, 75].map((reads, at) =>
            ({ time_ms: 60000 * at, reads, writes: 0, read_p99_us: 2500, write_p99_us: 0 }));
          Object.assign(state.data.stores[0],
            { disk_capacity_bytes: 1000, disk_used_bytes: 100, disk_available_bytes: 300 });
          render();
        })()""")
        labels = page.evaluate("[...plots.querySelectorAll('.axis')].map((axis) => axis.innerText.split('\\n'))")
        self.assertEqual([labels[0], labels[4]], [["200/s", "100/s", "0"], ["4 ms", "2 ms", "0"]])
        self.assertEqual(labels[1], [time.strftime("%T", time.localtime(second)) for second in (0, 60, 120)])
        self.assertEqual(
            page.evaluate("plots.querySelector('.line').getAttribute('d')"), "M0.0 100.0L50.0 25.0L100.0 62.5"
        )
        widths = page.evaluate("[...stores.querySelectorAll('.meter, .meter > div')].map((bar) => bar.offsetWidth)")
        self.assertEqual([round(10 * width / widths[0]) for width in widths[1:]], [1, 6])
        page.expect("#stores", r"100 B own\s+600 B other\s+300 B free")

    def test_the_findings_are_those_of_doctor_and_a_frozen_store_stops_no_update(self):
        cluster, page = self.start()
        store = cluster.store_id("store-2")
        cluster.run("playground", "pause", "store-2")
        self.addCleanup(cluster.attempt, "playground", "resume", "store-2")
        page.expect("#health", f"^Store {store} is silent")
        (finding,) = (
            found
            for found in json.loads(cluster.attempt("doctor", "-o", "json").stdout)["findings"]
            if found["rule"] == "silent-store"
        )
        for field in ("rule", "what", "why", "next"):
            page.expect("#findings", re.escape(finding[field]))
        remedy = page.evaluate("[...findings.querySelectorAll('code')].map((code) => code.textContent)")
        self.assertIn(f"flotilla store remove {store} --lost --endpoints={cluster.report['endpoints'][0]}", remedy)

        # Some request for the status begins and ends during one for findings.
        overlap = """(() => {
          const all = (path) => performance.getEntriesByType("resource").filter(({ name }) => name.includes(path));
          return all("/findings").some((slow) =>
            all("/status").some((quick) => slow.startTime < quick.startTime && quick.responseEnd < slow.responseEnd));
        })()"""
        wait_until("the page is updated while doctor waits", lambda: page.evaluate(overlap))
        cluster.run(*page.text("#findings .command").split()[1:])
        self.expect_all_well()
        page.expect("#findings", f"Note: store {store} was lost")

    def test_like_events_are_one_line_that_unfolds(self):
        cluster, page = self.start(stores=1)
        cluster.run("region", "split", *(f"--at={boundary(f'k{n:02}')}" for n in range(60)))
        page.expect("#events", r"^[\d:]+\s+60 splits")
        self.assertNotIn("split off", page.text("#events"))
        page.click("#events summary")
        polls = page.evaluate("state.request")
        wait_until("the page is updated", lambda: page.evaluate("state.request") > polls + 1)
        self.assertEqual(page.text("#events").count("split off from region"), 5)
        page.expect("#events", "and 55 earlier")

    def find(self, key):
        self.page.evaluate("key.select()")
        self.page.devtools("Input.insertText", text=key)
        self.page.press(ENTER)

    def test_a_key_is_found_as_by_the_command_line(self):
        cluster, page = self.start("--schedulers=3", "--regions=100", stores=1)
        # The raw key is below this boundary, the transactional one above it.
        cluster.run("region", "split", "--at", boundary("a b"))
        page.expect("#totals", "^102 regions")
        follower = next(member for member in cluster.status()["schedulers"] if not member["is_leader"])
        page.open(f"http://{follower['address']}/")
        page.expect("#totals", "^102 regions")
        for key in (MARKUP + "+%ü#", r"\xf0\0\\", "x'00ff'", "a b"):
            why = cluster.attempt("why", key, "--escaped", "-o", "json")
            regions = [one["id"] for one in json.loads(why.stdout)["regions"]]
            self.find(key)
            page.expect("#found", "^Raw.*" + ".*".join(f"region {id}" for id in regions) + "$")
            page.expect("#detail", rf"^Region\s+{regions[0]}\s")
        page.click("#found button:last-child")
        page.expect("#detail", rf"(?s)^Region\s+{regions[1]}\s.*From\s+a b\s")
        for key, reason in ((r"a\<b>\q", r"unknown escape '\\q'"), ("k" * 9000, "not 9000"), ("ü" * 4000, "too long")):
            self.find(key)
            page.expect("#found", reason)

        self.find(r"\xff" * 15)
        page.expect("#detail", r"To\s+the end$")
        page.click("#next")
        page.expect("#detail", r"Range\s+the end")
        self.assertNotIn(r"\xff\xff" * 8, page.evaluate("band.innerHTML"))

    def test_an_operator_shows_until_its_move_is_done(self):
        cluster, page = self.start("--scheduler-setting=store_down_ms=50000", stores=4)
        cluster.run("config", "set", "low_space_percent", 0)
        region = cluster.status()["band"][0]
        names = {cluster.store_id(f"store-{n}"): f"store-{n}" for n in (1, 2, 3, 4)}
        source, (target,) = region["peers"][0], names.keys() - region["peers"]
        cluster.run("playground", "kill", names[target])
        cluster.run("region", "move", region["id"], "--from", source, "--to", target, "--no-wait")
        page.expect("#operators", rf"(?s)Region {region['id']}: move.*0 of \d steps")
        cluster.run("playground", "start", names[target])
        self.expect_event(f"moved a copy from store {source} to store {target}")
        page.expect("#operators", "^None$")

    def test_keyboard_screen_reader_layouts_and_keys_as_text(self):
        cluster, page = self.start("--regions=65")
        cluster.run("region", "split", "--at", boundary("!" + MARKUP))
        cluster.run("store", "label", cluster.store_id("store-1"), "zone=<b>x</b>")
        page.expect("#totals", "^67 regions")
        page.expect("#stores", "zone=<b>x</b>")
        page.press(TAB, TAB, RIGHT, HOME, ENTER)
        page.expect("#totals", "^1 to 2 of 67 regions")
        page.press(RIGHT)
        self.assertIn("From\n!" + MARKUP, page.text("#detail"))
        self.assertEqual(page.evaluate("document.querySelectorAll('main img, main b').length"), 0)

        nodes = [n for n in page.devtools("Accessibility.getFullAXTree")["nodes"] if not n["ignored"]]
        for role in ("button", "checkbox", "heading", "image", "listbox", "meter", "region", "option"):
            names = [node["name"]["value"] for node in nodes if node["role"]["value"] == role]
            self.assertTrue(names and all(names), (role, names))
        self.assertIn(MARKUP, names[1])
        self.assertTrue(page.text("#health[role=status]"))

        page.emulate(400, "light")
        self.assertEqual(page.evaluate("document.documentElement.scrollWidth"), 400)
        page.press(ESCAPE)
        page.expect("#totals", "^67 regions")
        backgrounds = set()
        for width, scheme in itertools.product((400, 1200), ("dark", "light")):
            page.emulate(width, scheme)
            self.assertEqual(page.evaluate("document.documentElement.scrollWidth"), width)
            self.assertGreaterEqual(page.evaluate(CONTRAST), 4.5, scheme)
            backgrounds.add(page.evaluate("getComputedStyle(document.body).backgroundColor"))
            if directory := os.environ.get("SCREENSHOTS"):
                page.screenshot(f"{directory}/{width}-{scheme}.png")
        self.assertEqual(len(backgrounds), 2)
        self.assertEqual(page.evaluate("document.activeElement.id"), "band")

        page.evaluate("pause.focus()")
        page.press(ENTER)
        page.expect("#health", "Paused")
        page.press(ENTER)
        self.expect_all_well()
        loaded = page.evaluate("performance.getEntriesByType('resource').map((r) => r.name)")
        self.assertEqual([url for url in loaded if not url.startswith(cluster.url)], [])
        self.assertEqual(page.call("/se/log", type="browser"), [])

    def test_a_follower_serves_and_says_when_it_cannot(self):
        cluster, page = self.start("--schedulers=3", stores=1)
        members = sorted(cluster.status()["schedulers"], key=lambda member: member["is_leader"])
        names = {address: name for name, address in cluster.addresses.items()}
        follower, *others = [names[member["address"]] for member in members]
        page.open(f"http://{cluster.addresses[follower]}/")
        self.expect_all_well()
        for name in others:
            cluster.run("playground", "kill", name)
        page.expect("#health", "The schedulers have no leader")
        page.expect("#advice", "This is the state at")
        page.expect("#findings", "no-quorum the schedulers have no leader, with 1 of 3 running")
        cluster.run("playground", "kill", follower)
        page.expect("#health", "The scheduler is unreachable")
        for name in (follower, others[0]):
            cluster.run("playground", "start", name)
        page.expect("#health", "A scheduler is silent")
        page.expect("#findings", f"scheduler {members[2]['name']} at .* does not answer")


class Tls(unittest.TestCase):
    def test_the_page_needs_a_certificate(self):
        cluster = self.enterContext(Playground("--tls", "--schedulers=3", stores=1))
        certs = cluster.report["certificates"]
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(f"{certs}/ca.pem")
        self.assertRaises(OSError, http, cluster.url + "api/v1/status", tls=tls)
        tls.load_cert_chain(f"{certs}/client.pem", f"{certs}/client.key")
        self.assertIn("<title>Flotilla", http(cluster.url, tls=tls))
        for address in cluster.report["endpoints"]:
            self.assertIn("band", cluster.status(f"https://{address}/", tls))
