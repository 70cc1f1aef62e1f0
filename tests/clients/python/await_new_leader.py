"""Looks up a region every 50 ms, for tests/bench/zones. The arguments are a scheduler's address and a store's id.

The program prints a line when it has connected, and one for each answer that names a leader on another store.
"""

import sys
import time

import grpc

INTERVAL_SECONDS = 0.05
LOOK_UP_SECONDS_MAX = 5

address = sys.argv[1]
old_store = int(sys.argv[2])
messages, services = grpc.protos_and_services("pdpb.proto")


def report_new_leader(look_up: grpc.Future) -> None:
    if look_up.exception() is None and look_up.result().leader.store_id not in (0, old_store):
        print("new leader", flush=True)


scheduler = services.PDStub(grpc.insecure_channel(address))
cluster_id = scheduler.GetMembers(messages.GetMembersRequest()).header.cluster_id
request = messages.GetRegionRequest(header={"cluster_id": cluster_id}, region_key=b"etcd/")
print("connected", flush=True)
while True:
    # No look-up waits for an earlier one, which the scheduler may have forwarded to the machine without power.
    scheduler.GetRegion.future(request, timeout=LOOK_UP_SECONDS_MAX).add_done_callback(report_new_leader)
    time.sleep(INTERVAL_SECONDS)
