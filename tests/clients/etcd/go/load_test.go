package etcd

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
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
	eventually(t, "all streams have the event", func() bool { return gateway.metric(t, "watch_events") == watchers })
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
	eventually(t, "a stream waits", func() bool { return gateway.metric(t, "limit_delayed") == 1 })

	var readers sync.WaitGroup
	eventually(t, "a list has waited for another", func() bool {
		for range lists {
			readers.Go(func() { expect(t, "the listed keys", len(must(gateway.list(ctx, 0)).Kvs), keys) })
		}
		readers.Wait()
		return gateway.metric(t, "limit_delayed") > 1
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
