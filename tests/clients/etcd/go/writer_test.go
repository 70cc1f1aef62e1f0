package etcd

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"
)

// awaitForwarding writes through both gateways until one has forwarded to the other, which it returns first.
func awaitForwarding(ctx context.Context, t *testing.T, gateways ...*server) (writer, follower *server) {
	t.Helper()
	eventually(t, "a write is forwarded", func() bool {
		for index, gateway := range gateways {
			before := gateway.metric(t, "log_records_total")
			gateway.put(ctx, "probe", "", 0)
			if gateway.metric(t, "log_records_total") == before {
				writer, follower = gateways[1-index], gateway
			}
		}
		return writer != nil
	})
	return writer, follower
}

func TestLargeRequestsAndResultsAreForwarded(t *testing.T) {
	ctx := begin(t)
	prefix := newPrefix(t)
	_, follower := awaitForwarding(ctx, t, sharedCluster().startGateway(t, prefix), sharedCluster().startGateway(t, prefix))
	const keys, valueBytes = 5, 1 << 20
	for number := range keys {
		follower.put(ctx, fmt.Sprint("large/", number), strings.Repeat("v", valueBytes), 0)
	}
	deleted := must(follower.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("large/"), RangeEnd: []byte("large0"), PrevKv: true}))
	expect(t, "the previous values", len(deleted.PrevKvs), keys)
	expect(t, "the size of the last", len(deleted.PrevKvs[keys-1].Value), valueBytes)
}

// Each advertises an address at which the other finds a gateway of another prefix.
func TestGatewaysThatCannotReachEachOtherBothWrite(t *testing.T) {
	ctx := begin(t)
	other := sharedCluster().startGateway(t, newPrefix(t))
	prefix := newPrefix(t)
	wrongAddress := "--advertise-addr=" + strings.TrimPrefix(other.url, "http://")
	load := newWorkers(ctx, t)
	var puts [2]atomic.Int64
	for index := range puts {
		gateway := sharedCluster().startGateway(t, prefix, wrongAddress)
		load.repeat(func() {
			gateway.put(ctx, "key", "", 0)
			puts[index].Add(1)
		})
	}
	awaitMore(t, "the second gateway writes", &puts[1], 20)
	awaitMore(t, "the first gateway writes", &puts[0], 20)
	load.stop()
	expect(t, "the keys of the other prefix", must(other.list(ctx, 0)).Count, 0)
}

// expectChannelsNeedAllRights checks that restricted clients cannot pose as gateways, whose calls are not checked again.
func expectChannelsNeedAllRights(ctx context.Context, t *testing.T, restricted ...*server) {
	for _, client := range restricted {
		channel := must(client.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/gatewaypb.Writer/Forward"))
		check(channel.CloseSend())
		expect(t, "the code of a channel", status.Code(channel.RecvMsg(&emptypb.Empty{})), codes.PermissionDenied)
	}
}
