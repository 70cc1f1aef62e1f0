package etcd

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
)

func TestUnservedCallsAreRefusedByName(t *testing.T) {
	ctx := begin(t)
	gateway := sharedCluster().startGateway(t, newPrefix(t))
	_, err := gateway.Downgrade(ctx, &pb.DowngradeRequest{})
	expectRefusal(t, "Downgrade", err, codes.Unimplemented, "does not serve etcdserverpb.Maintenance/Downgrade")
	_, err = gateway.Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE})
	expectRefusal(t, "Alarm", err, codes.Unimplemented, "alarms")
	gateway.put(ctx, strings.Repeat("k", 8000), "", must(gateway.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 1000})).ID)
	gateway.awaitApplied(ctx, t)
	_, err = gateway.Put(ctx, &pb.PutRequest{Key: make([]byte, 8001)})
	expectRefusal(t, "a long key", err, codes.InvalidArgument, "the limit is 8000")
}

func jsonPage(t *testing.T, s *server, path string, wantCode int) (fields map[string]string) {
	t.Helper()
	code, body := s.page("GET", path)
	expect(t, "status of "+path, code, wantCode)
	expect(t, "error in "+body, json.Unmarshal([]byte(body), &fields), nil)
	return fields
}

func TestStatusMembersAndPages(t *testing.T) {
	ctx, c, prefix := begin(t), sharedCluster(), newPrefix(t)
	gateways, stranger := []*server{c.startGateway(t, prefix), c.startGateway(t, prefix)}, c.startGateway(t, newPrefix(t))
	gateways[0].put(ctx, "a", strings.Repeat("x", 1000), must(gateways[0].LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 1000})).ID)
	revision := gateways[1].put(ctx, "b", "", 0)
	must(gateways[0].Compact(ctx, &pb.CompactionRequest{Revision: 2}))
	expect(t, "keys under another prefix", must(stranger.list(ctx, 0)).Count, 0)

	members := func(s *server) []*pb.Member { return must(s.MemberList(ctx, &pb.MemberListRequest{})).Members }
	eventually(t, "the gateways list each other", func() bool { return len(members(gateways[0])) == 2 && len(members(gateways[1])) == 2 })
	expect(t, "members under another prefix", len(members(stranger)), 1)
	first := must(gateways[0].Status(ctx, &pb.StatusRequest{}))
	for _, gateway := range gateways {
		own := must(gateway.Status(ctx, &pb.StatusRequest{}))
		expect(t, "revision", own.Header.Revision, revision)
		expect(t, "cluster and leader", [2]uint64{own.Header.ClusterId, own.Leader}, [2]uint64{first.Header.ClusterId, first.Leader})
		expect(t, "the size covers the values", own.DbSize >= 1000, true)
		listed := members(gateways[0])
		isOwn := func(m *pb.Member) bool {
			return m.ID == own.Header.MemberId && slices.Equal(m.ClientURLs, []string{gateway.url})
		}
		expect(t, gateway.url+" is listed", slices.ContainsFunc(listed, isOwn), true)
		expect(t, "the leader is listed", slices.ContainsFunc(listed, func(m *pb.Member) bool { return m.ID == own.Leader }), true)
		expect(t, "alarms", len(must(gateway.Alarm(ctx, &pb.AlarmRequest{})).Alarms), 0)

		// Kubernetes sends no progress requests to a version before 3.5.13.
		version := make([]int, 3)
		must(fmt.Sscanf(own.Version, "%d.%d.%d", &version[0], &version[1], &version[2]))
		expect(t, own.Version+" is recent", slices.Compare(version, []int{3, 5, 13}) >= 0, true)
		expect(t, "version", jsonPage(t, gateway, "/version", http.StatusOK)["etcdserver"], own.Version)
		expect(t, "health", jsonPage(t, gateway, "/health", http.StatusOK)["health"], "true")
		for name, want := range map[string]int64{"revision": revision, "compacted_revision": 2, "keys": 2, "leases": 1, "watch_streams": 0} {
			expect(t, name, gateway.metric(t, name), want)
		}
	}
	gateways[0].watchFrom(ctx, revision)
	expect(t, "sent events", gateways[0].metric(t, "watch_events_total"), 1)
	eventually(t, "the closed stream is not counted", func() bool { return gateways[0].metric(t, "watch_streams") == 0 })
}

func TestClientKeepsAGatewayThatListensOnAllInterfaces(t *testing.T) {
	ctx := begin(t)
	p := spawn(t, sharedCluster().command("etcd", "--listen=0.0.0.0:0", "--insecure", "--prefix", newPrefix(t))...)
	url := "http://" + p.address(t, "gateway listens")
	client := newClient(t, url)
	check(client.Sync(ctx))
	expect(t, "endpoints", strings.Join(client.Endpoints(), ","), url)
	// Go's client before 3.5.10 names the server without its port.
	listed := must(dial(t, url, nil).MemberList(ctx, &pb.MemberListRequest{}, grpc.CallAuthority("127.0.0.1")))
	expect(t, "URLs", strings.Join(listed.Members[0].ClientURLs, ","), url)
}

func TestGatewayWithoutItsClusterSaysSo(t *testing.T) {
	ctx := begin(t)
	c := startCluster(t, "--stores=1", "--etcd=1")
	gateway := dial(t, c.Gateways[0], nil)
	const ttl = 5
	requiring := metadata.AppendToOutgoingContext(ctx, "hasleader", "true")
	impatient, _ := gateway.watch(requiring, &pb.WatchCreateRequest{Key: []byte("a")})
	patient, _ := gateway.watch(ctx, &pb.WatchCreateRequest{Key: []byte("a")})
	gateway.put(ctx, "leased", "", must(gateway.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: ttl})).ID)

	c.run(t, "playground", "kill", "store-1")
	eventually(t, "the gateway is unhealthy", func() bool { return gateway.health() == http.StatusServiceUnavailable })
	expect(t, "health", jsonPage(t, gateway, "/health", http.StatusServiceUnavailable)["health"], "false")
	jsonPage(t, gateway, "/version", http.StatusOK)
	for path, want := range map[string]int{
		"/health?exclude=NOSPACE&serializable=true": http.StatusOK,
		"/readyz/unknown":           http.StatusNotFound,
		"/livez/serializable_read":  http.StatusOK,
		"/readyz/linearizable_read": http.StatusServiceUnavailable,
	} {
		code, _ := gateway.page("GET", path)
		expect(t, "status of "+path, code, want)
	}
	expectRefusal(t, "a read that requires a leader", errorOf(gateway.list(requiring, 0)), codes.Unavailable, "etcdserver: no leader")
	expectRefusal(t, "a watch that requires a leader", errorOf(impatient.Recv()), codes.Unavailable, "etcdserver: no leader")
	eventually(t, "the outage has outlasted the lease", func() bool { return gateway.metric(t, "silence_seconds") > ttl })

	c.run(t, "playground", "start", "store-1")
	eventually(t, "the gateway is healthy", func() bool { return gateway.health() == http.StatusOK })
	revision := gateway.put(ctx, "a", "", 0)
	expect(t, "the outage has ended no lease", must(gateway.list(ctx, revision)).Count, 2)
	expect(t, "revision of the event", must(patient.Recv()).Events[0].Kv.ModRevision, revision)
}
