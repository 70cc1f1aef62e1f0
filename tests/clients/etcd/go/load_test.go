package etcd

import (
	"strings"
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
	const renewals = 60_000
	ctx := begin(t)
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
