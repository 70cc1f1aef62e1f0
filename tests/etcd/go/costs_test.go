package etcd

import (
	"context"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// countScans starts a gateway that has none of its keys or their history in memory. The function returns how many scans
// the store has served since its last call. The gateway's own work adds about one a second.
func countScans(ctx context.Context, t *testing.T, keys int) (*server, func() int64) {
	c, prefix := startCluster(t, "--stores=1"), newPrefix(t)
	writer := c.startGateway(t, prefix)
	for number := range keys {
		writer.put(ctx, fmt.Sprintf("key-%03d", number), "value", 0)
	}
	writer.awaitApplied(ctx, t)
	writer.kill()
	gateway, store, last := c.startGateway(t, prefix), dial(t, "http://"+c.Processes[1].Address, nil), int64(0)
	scans := func() int64 {
		before := last
		last = store.sample(t, `flotilla_request_duration_seconds_count{request="KvScan"}`)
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
	gateway, scans := countScans(ctx, t, 1)
	mutex := concurrency.NewMutex(must(concurrency.NewSession(newClient(t, gateway.url))), "name")
	const uses = 200
	for range uses {
		check(mutex.Lock(ctx))
		check(mutex.Unlock(ctx))
	}
	expectScans(t, scans(), uses*3/4)
}

func TestOnlyTheFirstPageCountsTheKeys(t *testing.T) {
	const keys, pages = 200, 100
	ctx := begin(t)
	gateway, scans := countScans(ctx, t, keys)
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
	gateway, scans := countScans(ctx, t, watchers)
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
