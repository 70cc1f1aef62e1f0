package etcd

import (
	"context"
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// countScans starts a gateway that has none of its keys or their history in memory. The function returns how many scans
// the store has served since its last call, apart from those for the last key of the log. The gateway's own work
// adds a few in ten seconds.
func countScans(ctx context.Context, t *testing.T, keys, valueBytes int) (*server, func() int64) {
	c, prefix := startCluster(t, "--nodes=1"), newPrefix(t)
	writer := c.startGateway(t, prefix)
	for number := range keys {
		writer.put(ctx, fmt.Sprintf("key-%03d", number), strings.Repeat("v", valueBytes), 0)
	}
	writer.awaitApplied(ctx, t)
	writer.kill()
	gateway, store, last := c.startGateway(t, prefix), dial(t, "http://"+c.Endpoints[0], nil), int64(0)
	scans := func() int64 {
		before := last
		last = store.sample(t, `flotilla_request_duration_seconds_count{request="KvScan"}`) - gateway.metric(t, "log_checks_total")
		return last - before
	}
	scans()
	return gateway, scans
}

func expectScans(t *testing.T, got, most int64) {
	t.Helper()
	if t.Log(got, "scans"); got > most {
		t.Errorf("the store has served more than %d scans", most)
	}
}

// A scan would pass the deleted keys of all earlier owners, while other writes wait.
func TestLockInUseNeedsNoScans(t *testing.T) {
	ctx := begin(t)
	gateway, scans := countScans(ctx, t, 1, 1)
	client := newClient(t, gateway.url)
	const uses = 200
	// These are the requests of the mutex, but without a lease: the search for expired ones is a scan too.
	for use := range uses {
		key := fmt.Sprint("name/", use)
		locked := must(client.Txn(ctx).Then(clientv3.OpPut(key, ""), clientv3.OpGet("name/", clientv3.WithFirstCreate()...)).Commit())
		expect(t, "the owner", string(locked.Responses[1].GetResponseRange().Kvs[0].Key), key)
		must(client.Delete(ctx, key))
	}
	expectScans(t, scans(), uses*3/4)
}

func TestOnlyTheFirstPageCountsTheKeys(t *testing.T) {
	const keys, pages = 200, 100
	ctx := begin(t)
	gateway, scans := countScans(ctx, t, keys, 1)
	request := &pb.RangeRequest{Key: everything, RangeEnd: everything, Limit: keys / pages}
	for left := int64(keys); left > 0; left -= request.Limit {
		page := must(gateway.Range(ctx, request))
		expect(t, "the count", page.Count, left)
		request.Key, request.Revision = append(page.Kvs[request.Limit-1].Key, 0), page.Header.Revision
	}
	expectScans(t, scans(), 2*pages)
}

func TestResumedWatchersShareTheStoredLog(t *testing.T) {
	const watchers = 200
	ctx := begin(t)
	gateway, scans := countScans(ctx, t, watchers, 1)
	stream := must(gateway.Watch(ctx))
	for number := range int64(watchers) {
		check(stream.Send(createRequest(&pb.WatchCreateRequest{Key: fmt.Appendf(nil, "key-%03d", number), StartRevision: 1 + number/10})))
	}
	for events := 0; events < watchers; {
		response := must(stream.Recv())
		for _, event := range response.Events {
			expect(t, "the revision", event.Kv.ModRevision, 2+response.WatchId)
			events++
		}
	}
	// One watcher alone takes about eight.
	expectScans(t, scans(), 5*watchers)
}

func TestOlderWatchersDoNotStarveAResumedOne(t *testing.T) {
	// One step of a stream reads about nine of these values.
	const keys, first = 30, 12
	ctx := begin(t)
	gateway, _ := countScans(ctx, t, keys, 1_000_000)
	stream, _ := gateway.watch(ctx, &pb.WatchCreateRequest{Key: fmt.Appendf(nil, "key-%03d", keys-1), StartRevision: first})
	older := createRequest(&pb.WatchCreateRequest{Key: []byte("other"), StartRevision: 1})
	check(stream.Send(older))
	for range 20_000 {
		if check(stream.Send(older)); len(must(stream.Recv()).Events) > 0 {
			return
		}
	}
	t.Error("the first watcher has no event")
}
