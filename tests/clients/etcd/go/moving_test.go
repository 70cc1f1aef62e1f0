package etcd

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

const (
	// Both leases outlast a test. Only the first has keys.
	usedLease, unusedLease = 11, 12
	compactedText          = "required revision has been compacted"
)

// fill writes keys of 1 KiB, with several versions and creation revisions. Some have a lease, and some are deleted.
func fill(ctx context.Context, s *server, keys int) {
	must(s.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: usedLease, TTL: 1000}))
	must(s.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: unusedLease, TTL: 2000}))
	for _, step := range []int{1, 3, 7} {
		var puts []*pb.RequestOp
		for n := 0; n < keys; n += step {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "key/%05d", n), Value: fmt.Appendf(nil, "%d%01000d", step, n)}
			if n%10 == 0 {
				put.Lease = usedLease
			}
			puts = append(puts, putOp(put))
		}
		for batch := range slices.Chunk(puts, 100) {
			must(s.Txn(ctx, &pb.TxnRequest{Success: batch}))
		}
	}
	must(s.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("key/00020"), RangeEnd: []byte("key/00030")}))
	s.put(ctx, "\x00", "", 0)
	s.put(ctx, "\xff\x00\xff", "\x00\xff", 0)
}

func expectKeys(t *testing.T, got, want *pb.RangeResponse) {
	t.Helper()
	expect(t, "number of keys", len(got.Kvs), len(want.Kvs))
	for i := range min(len(got.Kvs), len(want.Kvs)) {
		if !proto.Equal(got.Kvs[i], want.Kvs[i]) {
			t.Fatalf("got %s, want %s", shown{got.Kvs[i]}, shown{want.Kvs[i]})
		}
	}
}

// expectLeases checks the leases of `fill`, and revokes the one with keys.
func expectLeases(ctx context.Context, t *testing.T, s *server, want *pb.RangeResponse) {
	t.Helper()
	expect(t, "leases", fmt.Sprint(s.leases(ctx)), fmt.Sprint([]int{usedLease, unusedLease}))
	var attached [][]byte
	for _, kv := range want.Kvs {
		if kv.Lease == usedLease {
			attached = append(attached, kv.Key)
		}
	}
	lease := must(s.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: usedLease, Keys: true}))
	slices.SortFunc(lease.Keys, bytes.Compare)
	expect(t, "keys of the lease", fmt.Sprintf("%q", lease.Keys), fmt.Sprintf("%q", attached))
	expect(t, "granted time", lease.GrantedTTL, 1000)
	expect(t, fmt.Sprintf("%d s left are plausible", lease.TTL), lease.TTL > 500 && lease.TTL <= 1000, true)
	before := must(s.list(ctx, 0)).Count
	must(s.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: usedLease}))
	expect(t, "keys after the revocation", must(s.list(ctx, 0)).Count, before-int64(len(attached)))
}

// expectCompacted checks that neither a read nor a watch gets anything from a revision.
func expectCompacted(ctx context.Context, t *testing.T, s *server, revision int64) {
	t.Helper()
	expectRefusal(t, fmt.Sprint("a read at ", revision), errorOf(s.list(ctx, revision)), codes.OutOfRange, compactedText)
	if r := s.watchFrom(ctx, revision); !r.Canceled || r.CompactRevision <= revision {
		t.Errorf("a watch from %d got %s", revision, shown{r})
	}
}

func expectFailure(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want a failure with %q", err, text)
	}
}

func TestImportCopiesEtcd(t *testing.T) {
	ctx, c, prefix := begin(t), sharedCluster(), newPrefix(t)
	etcd, early := startEtcd(t), c.startGateway(t, prefix)
	fill(ctx, etcd, scaled(1500, 10000))
	etcd.put(ctx, "large", strings.Repeat("x", 1400<<10), 0)
	want := must(etcd.list(ctx, 0))
	verb := []string{"etcd", "import", "--from", etcd.url, "--prefix", prefix}
	report := c.report(t, verb...)
	expect(t, "reported keys", report["keys"], fmt.Sprint(want.Count))
	expect(t, "reported leases", report["leases"], "2")
	expect(t, "copied revision", report["copied_revision"], fmt.Sprint(want.Header.Revision))

	// One gateway has run during the import.
	for _, gateway := range []*server{early, c.startGateway(t, prefix)} {
		got := must(gateway.list(ctx, 0))
		expectKeys(t, got, want)
		expect(t, "reported revision", report["revision"], fmt.Sprint(got.Header.Revision))
		expect(t, "the revision has risen", got.Header.Revision > want.Header.Revision, true)
		expectCompacted(ctx, t, gateway, want.Header.Revision)
	}

	old := want.Kvs[1]
	revision := early.put(ctx, string(old.Key), "new", old.Lease)
	expect(t, "revision before the first write", fmt.Sprint(revision-1), report["revision"])
	kv := early.watchFrom(ctx, revision).Events[0].Kv
	expect(t, "version and creation", [2]int64{kv.Version, kv.CreateRevision}, [2]int64{old.Version + 1, old.CreateRevision})
	expectKeys(t, must(early.list(ctx, revision-1)), want)

	expectFailure(t, errorOf(c.try(verb...)), "an import needs an unused one")
	expect(t, "revision after the refused import", must(early.list(ctx, 0)).Header.Revision, revision)
	expectLeases(ctx, t, early, want)
}

func TestImportedLeaseExpires(t *testing.T) {
	ctx, c, prefix := begin(t), sharedCluster(), newPrefix(t)
	etcd := startEtcd(t)
	etcd.put(ctx, "lasting", "", 0)
	etcd.put(ctx, "expiring", "", must(etcd.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 4})).ID)
	c.run(t, "etcd", "import", "--from", etcd.url, "--prefix", prefix)
	gateway := c.startGateway(t, prefix)
	eventually(t, "the lease has expired", func() bool { return len(gateway.leases(ctx)) == 0 })
	expect(t, "keys", must(gateway.list(ctx, 0)).Count, 1)
}

// stallingProxy passes one connection on to a server, but only the first bytes of the answers.
func stallingProxy(t *testing.T, s *server, bytes int64) (address string, stalled *atomic.Bool) {
	listener, stalled := must(net.Listen("tcp", "127.0.0.1:0")), &atomic.Bool{}
	upstream := must(net.Dial("tcp", strings.TrimPrefix(s.url, "http://")))
	t.Cleanup(func() {
		listener.Close()
		upstream.Close()
	})
	go func() {
		if conn, err := listener.Accept(); err == nil {
			defer conn.Close()
			listener.Close()
			go func() { stalled.Store(errorOf(io.CopyN(conn, upstream, bytes)) == nil) }()
			io.Copy(upstream, conn)
		}
	}()
	return listener.Addr().String(), stalled
}

func TestKilledImportIsRefusedAndRepeated(t *testing.T) {
	ctx, c, prefix := begin(t), sharedCluster(), newPrefix(t)
	etcd, early := startEtcd(t), c.startGateway(t, prefix)
	fill(ctx, etcd, 1500)
	waiting, _ := early.watch(ctx, &pb.WatchCreateRequest{Key: everything, RangeEnd: everything})
	proxy, stalled := stallingProxy(t, etcd, 700<<10)
	importer := spawn(t, c.command("etcd", "import", "--from", proxy, "--prefix", prefix)...)
	eventually(t, "the import has copied some keys", func() bool { return stalled.Load() && early.metric(t, "keys") > 0 })
	importer.kill()

	gateways := []*server{early, c.startGateway(t, prefix)}
	for _, gateway := range gateways {
		for call, err := range map[string]error{
			"Range":      errorOf(gateway.list(ctx, 0)),
			"Put":        errorOf(gateway.Put(ctx, &pb.PutRequest{Key: []byte("a")})),
			"LeaseGrant": errorOf(gateway.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 10})),
		} {
			expectRefusal(t, call, err, codes.FailedPrecondition, "an import has not finished")
		}
		expect(t, "health", gateway.health(), http.StatusServiceUnavailable)
	}

	// The first import has copied these keys, and one of them has a lease.
	must(etcd.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("key/00000"), RangeEnd: []byte("key/00005")}))
	want := must(etcd.list(ctx, 0))
	c.run(t, "etcd", "import", "--from", etcd.url, "--prefix", prefix)
	for _, gateway := range gateways {
		expectKeys(t, must(gateway.list(ctx, 0)), want)
		expect(t, "health", gateway.health(), http.StatusOK)
		expect(t, "counted keys", gateway.metric(t, "keys"), want.Count)
	}
	expect(t, "a watch from before the import is compacted", must(waiting.Recv()).CompactRevision > 0, true)
	expectLeases(ctx, t, early, want)
}

func TestRestoreBringsBackKeysHistoryAndLeases(t *testing.T) {
	ctx, c, prefix := begin(t), sharedCluster(), newPrefix(t)
	source, dir := c.startGateway(t, prefix), t.TempDir()
	file, continuous := filepath.Join(dir, "file"), filepath.Join(dir, "continuous")
	source.put(ctx, "in the base", "", 0)
	spawn(t, c.command("backup", "follow", continuous, "--prefix", prefix)...)
	eventually(t, "the continuous backup has a base", func() bool { return errorOf(c.try("backup", "verify", continuous)) == nil })

	fill(ctx, source, 500)
	older := must(source.list(ctx, 0))
	source.awaitApplied(ctx, t)
	// This write is probably only in the log when it is saved.
	source.put(ctx, "key/00001", "last", 0)
	moment := c.report(t, "backup", "save", file, "--prefix", prefix)["timestamp"]
	want := must(source.list(ctx, 0))
	must(source.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: usedLease}))
	lost := source.put(ctx, "lost", "", 0)
	later := c.report(t, "backup", "save", filepath.Join(dir, "later"), "--prefix", prefix)["timestamp"]
	eventually(t, "the continuous backup has the lost writes", func() bool {
		time.Sleep(200 * time.Millisecond)
		return errorOf(c.try("backup", "verify", continuous, "--at", later)) == nil
	})

	for name, backup := range map[string][]string{"file": {file}, "moment": {continuous, "--at", moment}} {
		t.Run(name, func(t *testing.T) {
			target := startCluster(t, "--nodes=1")
			raise := []string{"etcd", "raise-revision", "--by=1000", "--prefix", prefix}
			expectFailure(t, errorOf(target.try(raise...)), "has no data")
			target.run(t, append([]string{"backup", "restore"}, backup...)...)
			gateway := target.startGateway(t, prefix)
			got := must(gateway.list(ctx, 0))
			expectKeys(t, got, want)
			expect(t, "revision", got.Header.Revision, want.Header.Revision)
			expectKeys(t, must(gateway.list(ctx, older.Header.Revision)), older)
			expect(t, "first event", string(gateway.watchFrom(ctx, 1).Events[0].Kv.Key), "in the base")

			raised := want.Header.Revision + 1000
			expect(t, "raised revision", target.report(t, raise...)["revision"], fmt.Sprint(raised))
			expectKeys(t, must(gateway.list(ctx, raised)), want)
			expectCompacted(ctx, t, gateway, lost)
			expect(t, "next revision", gateway.put(ctx, "next", "", 0), raised+1)
			expect(t, "next event", string(gateway.watchFrom(ctx, raised).Events[0].Kv.Key), "next")
			expectLeases(ctx, t, gateway, want)
		})
	}
}

func TestHistoryIsCompactedByAge(t *testing.T) {
	ctx, c := begin(t), sharedCluster()
	// The gateways that must not compact start first, so their checks come first too.
	keeping := []*server{c.startGateway(t, newPrefix(t), "--history-ms=0"), c.startGateway(t, newPrefix(t))}
	aging := c.startGateway(t, newPrefix(t), "--history-ms=1000")
	for _, gateway := range append(keeping, aging) {
		for _, value := range []string{"2", "3", "4"} {
			gateway.put(ctx, "key", value, 0)
		}
	}
	eventually(t, "the history is compacted", func() bool {
		time.Sleep(200 * time.Millisecond)
		return errorOf(aging.list(ctx, 3)) != nil
	})
	expectCompacted(ctx, t, aging, 3)
	expect(t, "newest value", string(must(aging.list(ctx, 4)).Kvs[0].Value), "4")
	for _, gateway := range keeping {
		expect(t, "oldest value", string(must(gateway.list(ctx, 2)).Kvs[0].Value), "2")
	}
}
