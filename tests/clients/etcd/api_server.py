"""Kubernetes' API server and controllers work on two gateways, while stores and gateways are killed.

Half of the objects are ConfigMaps, which the API server reads from its watch cache. The others are Secrets, which it
reads from the gateways. No node exists, so pods are created but never started.
"""

import concurrent.futures
import re
import threading
import time
import unittest
from collections import namedtuple
from urllib.parse import urlencode

from control_plane import ControlPlane
from harness import IS_LONG, STEP_SECONDS_MAX, Playground, eventually, metric
from toolchains import kubernetes_programs

OBJECTS = 10_000 if IS_LONG else 400
PAGE_OBJECTS = 500 if IS_LONG else 30
WRITERS = 16
NAMESPACE = "/api/v1/namespaces/test"
DEPLOYMENTS = "/apis/apps/v1/namespaces/test/deployments"
MANAGER_LEASE = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"
# The API server decodes the data of a Secret as base64.
DATA = {"filler": "abcd" * 256}

Event = namedtuple("Event", "revision type name")
# `acknowledged` is the newest revision that a client knew before the list began.
Listing = namedtuple("Listing", "acknowledged revision objects")


def revision_of(item):
    return int(item["metadata"]["resourceVersion"])


class Collection:
    """Writes the objects of one kind, and records what a watch and lists show of them."""

    def __init__(self, api, kind):
        self.api, self.path = api, f"{NAMESPACE}/{kind}"
        self.events, self.listings, self.created = [], [], {}
        self.write_seconds, self.failed_writes = [], []
        self.first_revision = self.list().revision

    def query(self, **parameters):
        # The label excludes the objects that controllers add to a namespace.
        return f"{self.path}?{urlencode({'labelSelector': 'test', **parameters})}"

    def write(self, method, path, body, success, repeated):
        """An attempt that has failed may have taken effect. Only then may the status be `repeated`."""
        start = time.monotonic()
        status, answer, failures = self.api.request(method, path, body)
        self.write_seconds.append(time.monotonic() - start)
        self.failed_writes.append(failures)
        assert status == success or (status == repeated and failures), f"{method} {path}: {status} {answer}"
        return answer if status == success else None

    def create(self, name):
        body = {"metadata": {"name": name, "labels": {"test": "yes"}}, "data": DATA}
        if answer := self.write("POST", self.path, body, 201, 409):
            self.created[name] = revision_of(answer)

    def delete(self, name):
        self.write("DELETE", f"{self.path}/{name}", None, 200, 404)

    def list(self, limit=PAGE_OBJECTS):
        """A consistent list, in pages unless `limit` is 0."""
        known = [*self.created.copy().values(), *(event.revision for event in self.events[-1:])]
        pages, token = [], ""
        while not pages or token:
            status, answer, _ = self.api.request("GET", self.query(limit=limit, **{"continue": token}))
            if status == 410 and token:
                # A compaction has passed the revision of the first page.
                pages, token = [], ""
                continue
            assert status == 200, f"{self.path}: {status} {answer}"
            assert not limit or len(answer["items"]) <= limit, f"{self.path}: a page exceeds the limit"
            pages.append(answer)
            token = answer["metadata"].get("continue", "")
        [revision] = {revision_of(answer) for answer in pages}
        items = [item for answer in pages for item in answer["items"]]
        assert all(item["data"] == DATA for item in items), f"{self.path}: an object has other data"
        objects = [(item["metadata"]["name"], revision_of(item)) for item in items]
        self.listings.append(Listing(max(known, default=0), revision, objects))
        return self.listings[-1]

    def keep_listing(self, done):
        while not done.wait(2 if IS_LONG else 0.2):
            self.list()

    def watch(self, count):
        """Records `count` events. Like every client, it resumes after the last event if the server ends the request."""
        while True:
            last = self.events[-1].revision if self.events else self.first_revision
            for event in self.api.watch(self.query(resourceVersion=last)):
                assert event["type"] != "ERROR", f"{self.path}: {event}"
                item = event["object"]
                self.events.append(Event(revision_of(item), event["type"], item["metadata"]["name"]))
                if len(self.events) == count:
                    return

    def objects_at(self, revision):
        """The names and revisions of the objects that exist at a revision, according to the watch."""
        newest = {event.name: event for event in self.events if event.revision <= revision}
        return sorted((name, event.revision) for name, event in newest.items() if event.type == "ADDED")


class ApiServer(unittest.TestCase):
    def test_objects_and_controllers_under_kills(self):
        programs, start = kubernetes_programs(), time.monotonic()
        # The threads end when the control plane does.
        with (
            Playground() as self.cluster,
            concurrent.futures.ThreadPoolExecutor(WRITERS) as self.writers,
            concurrent.futures.ThreadPoolExecutor(4) as self.readers,
            ControlPlane(programs, self.cluster) as self.api,
        ):
            # With two addresses, the watches that a kill interrupts all move to the other one.
            del self.cluster.etcd_endpoints[2:]
            self.api.start()
            self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "test"}})
            self.create_deployment(replicas=3)
            eventually(self.check_pods, 3)
            print(f"\nthe control plane works after {time.monotonic() - start:.1f} s")

            cached, uncached = collections = [Collection(self.api, kind) for kind in ["configmaps", "secrets"]]
            self.check_objects(collections)
            self.check_only_config_maps_are_cached()

            lease = self.api.call("GET", MANAGER_LEASE)["spec"]
            self.api.call("PATCH", f"{DEPLOYMENTS}/web", {"spec": {"replicas": 8}})
            eventually(self.check_pods, 8)
            for collection in collections:
                collection.create("left-over")
            self.api.call("DELETE", NAMESPACE)
            eventually(self.check_namespace_is_gone, [cached.path, uncached.path])
            eventually(self.check_lease_is_renewed, lease)
            eventually(self.check_compaction, uncached)

    def check_objects(self, collections):
        names = [f"object-{number:05}" for number in range(OBJECTS // len(collections))]
        done = threading.Event()
        watches = [self.readers.submit(collection.watch, 2 * len(names)) for collection in collections]
        listers = [self.readers.submit(collection.keep_listing, done) for collection in collections]
        # The first kill moves all watches to the second gateway, so the second kill interrupts all of them.
        for gateway, write, remaining in [(0, Collection.create, names), (1, Collection.delete, [])]:
            self.write_under_kills(gateway, write, [(each, name) for name in names for each in collections])
            for collection in collections:
                for limit in [PAGE_OBJECTS, 0]:
                    self.assertEqual([name for name, _ in collection.list(limit).objects], remaining)
                # A watch without any gateway could fall behind a compaction, which would end it.
                eventually(self.check_reconnected, collection, self.cluster.etcd_endpoints[gateway])
        done.set()
        for reader in [*listers, *watches]:
            reader.result(STEP_SECONDS_MAX)
        for collection in collections:
            self.check_history(collection, names)

        seconds = sorted(seconds for collection in collections for seconds in collection.write_seconds)
        failures = sum(sum(collection.failed_writes) for collection in collections)
        print(f"a write takes {seconds[len(seconds) // 2] * 1000:.0f} ms (p50), and at most {seconds[-1]:.1f} s")
        print(f"{failures} attempts were repeated; {sum(len(each.listings) for each in collections)} lists are right")

    def write_under_kills(self, gateway, write, targets):
        """A gateway's node, which leads the log, is down from the first quarter of the writes to the third."""
        start, half = time.monotonic(), len(targets) // 2
        victim = f"node-{gateway + 1}"
        eventually(self.cluster.move_log_leader, victim)
        writes = []
        for verb, part in [("kill", targets[:half]), ("start", targets[half:])]:
            writes += [self.writers.submit(write, *target) for target in part]
            writes[-len(part) // 2].result()
            self.cluster.flotilla("playground", verb, victim)
        for pending in writes:
            pending.result()
        print(f"{write.__name__}: {len(targets)} objects in {time.monotonic() - start:.1f} s, with a kill of {victim}")

    def check_reconnected(self, collection, gateway):
        """The API server's client for a kind sends every other request to a gateway to which it has a connection."""
        before = metric(gateway, "requests_total")
        for _ in range(100):
            self.assertEqual(self.api.request("GET", f"{collection.path}/missing")[0], 404)
        self.assertGreater(metric(gateway, "requests_total") - before, 45)

    def check_only_config_maps_are_cached(self):
        pattern = r'^apiserver_watch_cache_events_received_total{.*resource="(configmaps|secrets)"'
        self.assertEqual(re.findall(pattern, self.api.call("GET", "/metrics").decode(), re.MULTILINE), ["configmaps"])

    def check_history(self, collection, names):
        events = collection.events
        revisions = [event.revision for event in events]
        self.assertTrue(revisions == sorted(set(revisions)), f"{collection.path}: the revisions do not rise")
        for kind, part in [("ADDED", events[: len(names)]), ("DELETED", events[len(names) :])]:
            self.assertCountEqual([(event.type, event.name) for event in part], [(kind, name) for name in names])
        added = {event.name: event.revision for event in events[: len(names)]}
        self.assertCountEqual(collection.created.items() - added.items(), [])
        for listing in collection.listings:
            self.assertGreaterEqual(listing.revision, listing.acknowledged, f"{collection.path}: a list is stale")
            expected = collection.objects_at(listing.revision)
            self.assertCountEqual(listing.objects, expected, f"{collection.path} at {listing.revision}")

    def create_deployment(self, replicas):
        labels = {"app": "web"}
        pod = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web"}]}}
        spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": pod}
        self.api.call("POST", DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": spec})

    def check_pods(self, count):
        self.assertEqual(len(self.api.call("GET", f"{NAMESPACE}/pods")["items"]), count)
        self.assertEqual(self.api.call("GET", f"{DEPLOYMENTS}/web")["status"].get("replicas"), count)

    def check_namespace_is_gone(self, paths):
        self.assertEqual(self.api.request("GET", NAMESPACE)[0], 404)
        for path in [*paths, DEPLOYMENTS, f"{NAMESPACE}/pods"]:
            self.assertEqual(self.api.call("GET", path)["items"], [])

    def check_lease_is_renewed(self, earlier):
        lease = self.api.call("GET", MANAGER_LEASE)["spec"]
        self.assertGreater(lease["renewTime"], earlier["renewTime"])
        self.assertEqual((lease["holderIdentity"], lease["leaseTransitions"]), (earlier["holderIdentity"], 0))

    def check_compaction(self, collection):
        """The API server compacts a revision that was written after the last kill."""
        revision = collection.events[-1].revision
        for gateway in self.cluster.etcd_endpoints:
            self.assertGreater(metric(gateway, "compacted_revision"), revision + 1)
        old_list = collection.query(resourceVersion=revision, resourceVersionMatch="Exact")
        self.assertEqual(self.api.request("GET", old_list)[0], 410)
        [event] = self.api.watch(collection.query(resourceVersion=revision, timeoutSeconds=10))
        self.assertEqual((event["type"], event["object"].get("code")), ("ERROR", 410))
