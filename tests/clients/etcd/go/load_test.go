package etcd

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// dialNarrow opens a connection on which each stream takes only 64 KiB until the test reads it.
func dialNarrow(t *testing.T, gateway *server) *grpc.ClientConn {
	conn := must(grpc.NewClient("passthrough:///"+strings.TrimPrefix(gateway.url, "http://"),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithTransportCredentials(insecure.NewCredentials())))
	t.Cleanup(func() { conn.Close() })
	return conn
}

// The test reads no answer until it has sent all renewals, so they wait in the gateway however fast that is.
func TestBurstOfRenewalsKeepsItsConnection(t *testing.T) {
	const renewals = 48_000
	ctx := beginAlone(t)
	gateway := sharedCluster().startGateway(t, newPrefix(t))
	stream := must(pb.NewLeaseClient(dialNarrow(t, gateway)).LeaseKeepAlive(ctx))
	id := func(number int64) int64 { return 1<<60 + number%100 }
	for number := range int64(renewals) {
		// Recv returns the reason if Send fails.
		_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: id(number)})
	}
	for number := range int64(renewals) {
		if answer, err := stream.Recv(); err != nil || answer.ID != id(number) {
			t.Fatalf("renewal %d: got %v, %v", number, answer, err)
		}
	}
}

func TestLargeEventCountsOnceAndOnlyUntilItIsSent(t *testing.T) {
	const watchers, valueBytes = 20, 1_400_000
	ctx := beginAlone(t)
	gateway := sharedCluster().startGateway(t, newPrefix(t))
	narrow := &server{WatchClient: pb.NewWatchClient(dialNarrow(t, gateway))}
	value := strings.Repeat("v", valueBytes)
	gateway.put(ctx, "key", value, 0)
	var streams []pb.Watch_WatchClient
	for range watchers {
		stream, _ := narrow.watch(ctx, &pb.WatchCreateRequest{Key: []byte("key"), PrevKv: true})
		streams = append(streams, stream)
	}
	gateway.put(ctx, "key", value, 0)
	eventually(t, "all streams have the event", func() bool { return gateway.metric(t, "watch_events_total") == watchers })
	eventually(t, "the unread event counts once", func() bool {
		held := gateway.metric(t, "call_memory_bytes")
		return 2*valueBytes < held && held < 4*valueBytes
	})
	for _, stream := range streams {
		event := must(stream.Recv()).Events[0]
		expect(t, "both values are whole", string(event.Kv.Value) == value && string(event.PrevKv.Value) == value, true)
	}
	eventually(t, "the event is released", func() bool { return gateway.metric(t, "call_memory_bytes") < valueBytes/2 })
}

func TestUnreadWatchesGiveTheirMemoryBack(t *testing.T) {
	// A caller may use three quarters of the pool, which has two thirds of the budget.
	const watchers, valueBytes, budget = 80, 1_400_000, 192 << 20
	const share = budget / 2
	ctx := beginAlone(t)
	gateway := sharedCluster().startGateway(t, newPrefix(t), fmt.Sprint("--memory-budget-bytes=", budget))
	var requests []*pb.WatchCreateRequest
	for number := range watchers {
		key := []byte(fmt.Sprint("key", number))
		put := must(gateway.Put(ctx, &pb.PutRequest{Key: key, Value: make([]byte, valueBytes)}))
		requests = append(requests, &pb.WatchCreateRequest{Key: key, StartRevision: put.Header.Revision})
	}
	narrow := &server{WatchClient: pb.NewWatchClient(dialNarrow(t, gateway))}
	var streams []pb.Watch_WatchClient
	for _, request := range requests {
		stream, _ := narrow.watch(ctx, request)
		streams = append(streams, stream)
	}
	eventually(t, "all streams have their event", func() bool { return gateway.metric(t, "watch_events_total") == watchers })
	eventually(t, "memory is free again", func() bool { return gateway.metric(t, "call_memory_bytes") < share })

	ended := 0
	for number, stream := range streams {
		if _, err := stream.Recv(); err != nil {
			ended++
			// After these two codes, etcd's client watches again from where it was.
			code := status.Code(err)
			expect(t, "the client resumes", code == codes.Unavailable || code == codes.Internal, true)
			again, _ := gateway.watch(ctx, requests[number])
			expect(t, "the resumed event", len(must(again.Recv()).Events[0].Kv.Value), valueBytes)
		}
	}
	expect(t, "only some streams were ended", 0 < ended && ended < watchers/2, true)
}

func TestResultsWaitForTheMemoryBudget(t *testing.T) {
	// The smallest budget has room for eight streams.
	const keys, streams, lists = 80, 9, 4
	ctx := beginAlone(t)
	gateway := sharedCluster().startGateway(t, newPrefix(t), fmt.Sprint("--memory-budget-bytes=", 192<<20))
	for number := range keys {
		gateway.put(ctx, fmt.Sprint("key", number), strings.Repeat("v", 100_000), 0)
	}
	gateway.awaitApplied(ctx, t)
	narrow := pb.NewKVClient(dialNarrow(t, gateway))
	var paused []pb.KV_RangeStreamClient
	for range streams {
		paused = append(paused, must(narrow.RangeStream(ctx, &pb.RangeRequest{Key: everything, RangeEnd: everything})))
	}
	eventually(t, "a stream waits", func() bool { return gateway.metric(t, "limit_delayed_total") == 1 })

	var readers sync.WaitGroup
	eventually(t, "a list has waited for another", func() bool {
		for range lists {
			readers.Go(func() { expect(t, "the listed keys", len(must(gateway.list(ctx, 0)).Kvs), keys) })
		}
		readers.Wait()
		return gateway.metric(t, "limit_delayed_total") > 1
	})
	for _, stream := range paused {
		readers.Go(func() {
			for received := 0; received < keys; {
				received += len(must(stream.Recv()).RangeResponse.Kvs)
			}
		})
	}
	readers.Wait()
	eventually(t, "the results are released", func() bool { return gateway.metric(t, "call_memory_bytes") < 1<<20 })
}
