# Prints the changes of a range of keys, by the protocol that proto/proto/flotilla.proto describes at ChangesRequest.
# It polls, resolves no locks, and ends at any break in history. A new program should use the call Watch instead.
# pip install -r requirements.txt
# PYTHONPATH=../../proto/proto python3 watch.py 127.0.0.1:2379 START END CURSOR

import sys
import time

import grpc

(pd, pd_rpc), (kv, kv_rpc) = map(grpc.protos_and_services, ["pdpb.proto", "flotilla.proto"])
scheduler = pd_rpc.PDStub(grpc.insecure_channel(sys.argv[1]))
start, end, cursor = sys.argv[2].encode(), sys.argv[3].encode(), int(sys.argv[4])
header = {"cluster_id": scheduler.GetMembers(pd.GetMembersRequest()).header.cluster_id}
while True:
    now = next(scheduler.Tso(iter([pd.TsoRequest(header=header, count=1)])))
    up_to, key, changes, is_done = now.timestamp.physical << 18 | now.timestamp.logical, start, [], False
    while not is_done:
        time.sleep(0.1)
        groups = (key[at : at + 8] for at in range(0, len(key) + 1, 8))
        encoded = b"".join(group.ljust(8, b"\0") + bytes([247 + len(group)]) for group in groups)
        found = scheduler.GetRegion(pd.GetRegionRequest(header=header, region_key=encoded))
        store = scheduler.GetStore(pd.GetStoreRequest(header=header, store_id=found.leader.store_id)).store
        context = {**header, "region_id": found.region.id, "region_epoch": found.region.region_epoch}
        request = kv.ChangesRequest(context=context, start_key=key, end_key=end, after=cursor, up_to=up_to)
        with grpc.insecure_channel(store.address, [("grpc.max_receive_message_length", -1)]) as channel:
            page = kv_rpc.KvStub(channel).Changes(request)
        if page.HasField("error") or now.breaks_revision > cursor:
            sys.exit(page.error.abort or "there was a break in history")
        if not page.HasField("region_error"):
            up_to, key, is_done = page.resolved, page.next_key, not page.next_key
            changes.extend(page.changes)
    for change in sorted((c for c in changes if c.commit_ts <= up_to), key=lambda c: (c.commit_ts, c.start_ts, c.key)):
        print(change.key, change.value if change.HasField("value") else None, flush=True)
    cursor = up_to
