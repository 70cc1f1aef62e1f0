"""A playground and a headless Chromium, on free ports of the loopback interface."""

import base64
import contextlib
import functools
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import urllib.error
import urllib.parse
import urllib.request

sys.path += [str(pathlib.Path(__file__).resolve().parents[2] / path) for path in ["src/test-cluster", "tests/support"]]
import playground
import polling
import toolchains

BINARY = os.environ.get("FLOTILLA_BIN", "flotilla")
DEADLINE_SECONDS = 120
# WebDriver's codes of keys.
TAB, ENTER, ESCAPE, HOME, RIGHT = "\ue004", "\ue007", "\ue00c", "\ue011", "\ue014"

wait_until = functools.partial(polling.wait_until, seconds=DEADLINE_SECONDS, interval=0.05)


def require(*tools):
    for tool in tools:
        toolchains.require(tool, shutil.which(tool))


def http(url, body=None, method=None, tls=None):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, method=method)
    try:
        with opener.open(request, timeout=DEADLINE_SECONDS) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        raise OSError(f"{url}: {error.code} {error.read().decode()}") from None


def is_ready(address):
    try:
        http(f"http://{address}/readyz")
    except OSError:
        return False
    return True


def boundary(key):
    """The memcomparable encoding of a key, as a literal of the command line."""
    groups = [key[at : at + 8].encode() for at in range(0, len(key) + 1, 8)]
    return "x'" + "".join(g.ljust(8, b"\0").hex() + f"{247 + len(g):x}" for g in groups) + "'"


class Program(contextlib.ExitStack):
    """A process group with a temporary home directory; both end with the `with` block."""

    def __init__(self):
        super().__init__()
        directory = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        self.dir = pathlib.Path(self.enter_context(directory))
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.dir), "TMPDIR": str(self.dir)}

    def start(self, command, ready):
        """Waits until the output matches `ready`, and returns the match."""
        log = self.dir / "log"
        with log.open("w") as out:
            process = subprocess.Popen(
                command, env=self.env, cwd=self.dir, stdout=out, stderr=out, start_new_session=True
            )

        @self.callback
        def stop():
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGTERM)
                process.wait()

        def started():
            assert process.poll() is None, log.read_text()
            return re.search(ready, log.read_text())

        try:
            return wait_until(f"{command[0]} has started", started, details=log.read_text)
        except BaseException:
            self.close()
            raise


class Playground(Program):
    def __init__(self, *args, stores=3):
        super().__init__()
        try:
            cluster = playground.Playground(playground.WITH_DISK_RESERVE, *args, stores=stores, environment=self.env)
        except BaseException:
            self.close()
            raise
        self.enter_context(cluster)
        self.report = cluster.report
        self.url = self.report["status_page"]
        self.addresses = {p["name"]: p["address"] for p in self.report["processes"]}
        self.env["FLOTILLA_ENDPOINTS"] = ",".join(self.report["endpoints"])

    def attempt(self, *args):
        return subprocess.run([BINARY, *map(str, args)], env=self.env, capture_output=True, check=False)

    def run(self, *args):
        """Repeats a command until it succeeds: a region may be busy or between two leaders."""
        attempt = functools.partial(self.attempt, *args)
        wait_until("the command succeeds", lambda: attempt().returncode == 0, details=attempt)

    def status(self, url=None, tls=None):
        """Waits until the schedulers have a leader."""
        url = (url or self.url) + "api/v1/status"

        def read():
            with contextlib.suppress(OSError):
                return json.loads(http(url, tls=tls))

        return wait_until(f"{url} answers", read, details=lambda: http(url, tls=tls))

    def start_gateway(self):
        """Returns the process of a gateway, which ends with the playground at the latest."""
        command = [BINARY, "etcd", "--listen=127.0.0.1:0"]
        process = self.enter_context(
            subprocess.Popen(command, env=self.env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        )
        self.callback(process.kill)
        return process

    def store_id(self, name):
        return next(s["id"] for s in self.status()["stores"] if s["address"] == self.addresses[name])


class Node(Program):
    """A node on a free port. Its process ends with the `with` block, or earlier by `close`."""

    def __init__(self, *args, address=None):
        super().__init__()
        with socket.create_server(("127.0.0.1", 0)) as unused:
            self.address = address or f"127.0.0.1:{unused.getsockname()[1]}"
        self.start([BINARY, "node", f"--addr={self.address}", *args], re.escape(self.address))


class Prometheus(Program):
    def __init__(self, targets, **settings):
        super().__init__()
        job = {"job_name": "flotilla", "scrape_interval": "1s", "static_configs": [{"targets": targets}], **settings}
        (self.dir / "config.yml").write_text(json.dumps({"scrape_configs": [job]}))
        command = [
            "prometheus",
            "--config.file=config.yml",
            "--storage.tsdb.path=data",
            "--web.listen-address=127.0.0.1:0",
        ]
        self.address = self.start(command, r'(?s)(?=.*is ready to).*"Listening on".*?address=(\S+)')[1]

    def values(self, query):
        answer = json.loads(http(f"http://{self.address}/api/v1/query?query={urllib.parse.quote(query)}"))
        return [series["value"][1] for series in answer["data"]["result"] if series["value"][1] != "NaN"]


class Browser(Program):
    def __init__(self):
        require("chromium", "chromedriver")
        super().__init__()
        port = self.start(["chromedriver", "--port=0"], r"successfully on port (\d+)\.")[1]
        self.url = f"http://127.0.0.1:{port}/session"
        # Chromium's sandbox does not start as root or in most containers. No name resolves.
        args = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-proxy-server",
            "--disable-background-networking",
            "--disable-component-update",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            "--hide-scrollbars",
        ]
        options = {"goog:chromeOptions": {"binary": shutil.which("chromium"), "args": args}}
        try:
            self.url += "/" + self.call("", capabilities={"alwaysMatch": options})["sessionId"]
        except BaseException:
            self.close()
            raise
        self.callback(http, self.url, method="DELETE")

    def call(self, path, **body):
        return json.loads(http(self.url + path, body))["value"]

    def devtools(self, command, **params):
        return self.call("/goog/cdp/execute", cmd=command, params=params)

    def open(self, url):
        self.call("/url", url=url)

    def evaluate(self, expression):
        return self.call("/execute/sync", script=f"return {expression}", args=[])

    def text(self, selector):
        return self.evaluate(f"document.querySelector({json.dumps(selector)})?.innerText ?? ''")

    def expect(self, selector, pattern):
        what = f"{selector} matches {pattern}"
        return wait_until(what, lambda: re.search(pattern, self.text(selector)), details=lambda: self.text("body"))

    def press(self, *keys):
        actions = [{"type": kind, "value": key} for key in keys for kind in ("keyDown", "keyUp")]
        self.call("/actions", actions=[{"type": "key", "id": "keyboard", "actions": actions}])

    def click(self, selector):
        (element,) = self.call("/element", using="css selector", value=selector).values()
        self.call(f"/element/{element}/click")

    def emulate(self, width, scheme):
        self.devtools("Emulation.setDeviceMetricsOverride", width=width, height=600, deviceScaleFactor=1, mobile=False)
        features = [{"name": "prefers-color-scheme", "value": scheme}]
        self.devtools("Emulation.setEmulatedMedia", features=features)

    def screenshot(self, path):
        shot = self.devtools("Page.captureScreenshot", captureBeyondViewport=True)
        pathlib.Path(path).write_bytes(base64.b64decode(shot["data"]))
