"""Measures a cluster whose machines all run: round trips, rates and syncs.

To count the serial round trips of a call, its median time is taken at round-trip times of 10 and 40
ms, and the difference is divided by 30 ms. The figure is the mean of the three endpoints.
Flotilla's figures are a range over two clusters: the leaders of the schedulers and of the regions
are on one machine, or on two. Balancing is paused.
"""

import json
import random
import time
import uuid
from collections.abc import Callable, Sequence
from functools import partial
from statistics import mean

from zones_clusters import ROUND_TRIP_MS, Cluster, Flotilla, etcd_client
from zones_figures import LONG_ROUND_TRIP_MS, SHORT_ROUND_TRIP_MS, round_trips, syncs_a_minute

SAMPLES = 5
SETTLE_SECONDS = 6
# etcd's clients renew a lease of 60 s at this interval.
RENEWAL_INTERVAL_SECONDS = 20

Call = Callable[[], object]


def durations(call: Call, round_trip_ms: float) -> list[float]:
    """Times a call repeatedly, after one call that is not timed."""
    call()
    seconds = []
    for _ in range(SAMPLES):
        # The pause lets the followers catch up. It is random so that the calls do not keep step with a server's timer.
        time.sleep(round_trip_ms / 1000 + random.uniform(0, 0.05))
        start = time.monotonic()
        call()
        seconds.append(time.monotonic() - start)
    return seconds


def mean_round_trips(cluster: Cluster, calls: Sequence[Call]) -> float:
    def durations_at(round_trip_ms: float) -> list[list[float]]:
        cluster.lab.set_round_trip(round_trip_ms)
        return [durations(call, round_trip_ms) for call in calls]

    # A program connects and writes its data before its first call, which is faster before the delay grows.
    calls[0]()
    short = durations_at(SHORT_ROUND_TRIP_MS)
    long = durations_at(LONG_ROUND_TRIP_MS)
    cluster.lab.set_round_trip(ROUND_TRIP_MS)
    return mean(map(round_trips, short, long))


def etcd_api_round_trips(cluster: Cluster, call: str) -> float:
    with cluster.client.running(call, etcd_client(cluster.machines, "on-demand", call)) as program:
        calls = [partial(program.ask, str(index)) for index in range(len(cluster.machines))]
        return mean_round_trips(cluster, calls)


def transaction_round_trips(cluster: Cluster) -> float:
    assert isinstance(cluster, Flotilla)
    with cluster.client.running("shell", cluster.command("--txn", "shell")) as shell:
        # The shell does not acknowledge a put. The output of `tso 0`, which calls no server, marks its end.
        return mean_round_trips(cluster, [partial(shell.ask, "put key value; tso 0")])


def watch_round_trips(cluster: Cluster, is_transactional: bool) -> float:
    assert isinstance(cluster, Flotilla)
    command = cluster.command("--txn") if is_transactional else cluster.command()
    watch = [*command, "watch", "watched"]
    if is_transactional:
        # From this timestamp, the watch reports the first put even if that commits before the watch has connected.
        [now] = cluster.records("tso")
        watch.append(f"--from={now['timestamp']}")
    client = cluster.client
    with client.running("shell", [*command, "shell"]) as shell, client.running("watch", watch) as watcher:

        def put_and_await_event() -> None:
            value = uuid.uuid4().hex
            shell.send(f"put watched {value}")
            while json.loads(watcher.read_line()).get("value") != value:
                pass

        return mean_round_trips(cluster, [put_and_await_event])


def rate(cluster: Cluster, call: str, clients_per_machine: int) -> float:
    return float(cluster.client.run(etcd_client(cluster.machines * clients_per_machine, "rate", call)))


def idle_syncs(cluster: Cluster) -> float:
    """Counts the syncs of all servers for one interval of renewal. The cluster must have no other lease."""
    trace = cluster.work / "syncs.log"
    strace = ["strace", "--follow-forks", "--trace=fsync,fdatasync", f"--output={trace}"]
    strace += [f"--attach={server.process.pid}" for server in cluster.servers]
    renewer = cluster.client.start("renewal", etcd_client(cluster.machines[:1], "on-demand", "renewal"))
    renewer.ask("0")
    time.sleep(SETTLE_SECONDS)

    tracer = cluster.client.start("strace", strace)
    start = time.monotonic()
    time.sleep(RENEWAL_INTERVAL_SECONDS / 2)
    renewer.ask("0")
    time.sleep(RENEWAL_INTERVAL_SECONDS / 2)
    if tracer.process.poll() is not None:
        raise tracer.error("could not trace the servers")
    seconds = time.monotonic() - start
    tracer.process.terminate()
    tracer.process.wait()
    cluster.check_servers()
    return syncs_a_minute(trace.read_text(), seconds)


# These rows share a cluster, in this order. The list is last, because the servers go on storing its keys for a while.
MEASUREMENTS: dict[str, Callable[[Cluster], float]] = {
    "put": partial(etcd_api_round_trips, call="put"),
    "get": partial(etcd_api_round_trips, call="get"),
    "event": partial(etcd_api_round_trips, call="event"),
    "txn-put": transaction_round_trips,
    "raw-event": partial(watch_round_trips, is_transactional=False),
    "txn-event": partial(watch_round_trips, is_transactional=True),
    "renewal": partial(etcd_api_round_trips, call="renewal"),
    "lock": partial(etcd_api_round_trips, call="lock"),
    "lock-rate": partial(rate, call="lock", clients_per_machine=2),
    "put-rate": partial(rate, call="put", clients_per_machine=4),
    "list": partial(etcd_api_round_trips, call="list"),
}
