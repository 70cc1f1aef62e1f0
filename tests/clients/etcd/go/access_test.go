package etcd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const accessRules = `default = "none"
servers = ["store", "scheduler"]
admins = ["admin"]
read_write = ["client", "etcd"]

[clients.reports]
read_only = true

[clients.shop]
prefix = "shop/"
`

// dialAs connects to the first gateway with the certificate of a name, or with none if the name is empty.
func (c *cluster) dialAs(t *testing.T, name string) *server {
	return dial(t, c.Gateways[0], c.tlsAs(name))
}

func (c *cluster) tlsAs(name string) *tls.Config {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(c.file("ca.pem"))))
	if name != "" {
		config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(c.file(name+".pem"), c.file(name+".key")))}
	}
	return config
}

func TestCertificatesDecideTheRights(t *testing.T) {
	ctx := begin(t)
	c := startCluster(t, "--nodes=3", "--etcd", "--tls")
	c.run(t, "cert", "create", c.Certificates, "--client=reports,shop,unlisted")
	check(os.WriteFile(c.file("access.new"), []byte(accessRules), 0o600))
	check(os.Rename(c.file("access.new"), c.file("access.toml")))
	probe := c.dialAs(t, "shop")
	eventually(t, "the gateway has read the rules", func() bool {
		_, inside := probe.Range(ctx, &pb.RangeRequest{Key: []byte("shop/")})
		return inside == nil && status.Code(errorOf(probe.list(ctx, 0))) == codes.PermissionDenied
	})
	client, reports, shop := c.dialAs(t, "client"), c.dialAs(t, "reports"), c.dialAs(t, "shop")
	expectChannelsNeedAllRights(ctx, t, reports, shop)
	// The second gateway writes first, so the rights have to hold for forwarded requests.
	awaitForwarding(ctx, t, dial(t, c.Gateways[1], c.tlsAs("client")), client)
	must(client.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("probe")}))

	const ownLease, foreignLease = 1, 2
	must(shop.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: ownLease, TTL: 1000}))
	must(client.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: foreignLease, TTL: 1000}))
	client.put(ctx, "secret", "", foreignLease)
	revision := shop.put(ctx, "shop/a", "", ownLease)

	type call = func(*server) error
	get := func(key, end string) call {
		return func(s *server) error {
			return errorOf(s.Range(ctx, &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end)}))
		}
	}
	stream := func(key, end string) call {
		return func(s *server) error {
			return errorOf(must(s.RangeStream(ctx, &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end)})).Recv())
		}
	}
	put := func(key string) call {
		return func(s *server) error { return errorOf(s.Put(ctx, &pb.PutRequest{Key: []byte(key)})) }
	}
	remove := func(key, end string) call {
		return func(s *server) error {
			return errorOf(s.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}))
		}
	}
	// The operation is in a nested transaction, and in the branch that is not taken.
	nested := func(op *pb.RequestOp) call {
		return func(s *server) error {
			return errorOf(s.Txn(ctx, &pb.TxnRequest{Failure: []*pb.RequestOp{txnOp(&pb.TxnRequest{Success: []*pb.RequestOp{op}})}}))
		}
	}
	compare := func(key string) call {
		return func(s *server) error {
			return errorOf(s.Txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte(key)}}}))
		}
	}
	watch := func(key, end string) call {
		return func(s *server) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			if _, r := s.watch(ctx, &pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(end)}); r.Canceled {
				return status.Error(codes.PermissionDenied, r.CancelReason)
			}
			return nil
		}
	}
	keysOf := func(id int64) call {
		return func(s *server) error {
			return errorOf(s.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true}))
		}
	}
	revoke := func(id int64) call {
		return func(s *server) error { return errorOf(s.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id})) }
	}
	grant := func(s *server) error { return errorOf(s.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 1000})) }
	renew := func(s *server) error { return errorOf(s.keepAlive(ctx, &pb.LeaseKeepAliveRequest{ID: ownLease})) }
	compact := func(s *server) error { return errorOf(s.Compact(ctx, &pb.CompactionRequest{Revision: revision})) }

	for _, row := range []struct {
		name          string
		call          call
		reports, shop bool
	}{
		{"get inside", get("shop/a", ""), true, true},
		{"get outside", get("secret", ""), true, false},
		{"range of the prefix", get("shop/", "shop0"), true, true},
		{"range past the prefix", get("shop/", "shop1"), true, false},
		{"range without an end", get("shop/", "\x00"), true, false},
		{"stream of the prefix", stream("shop/", "shop0"), true, true},
		{"stream from before the prefix", stream("s", "shop0"), true, false},
		{"put inside", put("shop/b"), false, true},
		{"put outside", put("shop"), false, false},
		{"delete inside", remove("shop/b", "shop/c"), false, true},
		{"delete without an end", remove("shop/", "\x00"), false, false},
		{"compare inside", compare("shop/a"), true, true},
		{"compare outside", compare("secret"), true, false},
		{"nested get outside", nested(rangeOp(&pb.RangeRequest{Key: []byte("secret")})), true, false},
		{"nested put inside", nested(putOp(&pb.PutRequest{Key: []byte("shop/b")})), false, true},
		{"nested put outside", nested(putOp(&pb.PutRequest{Key: []byte("secret")})), false, false},
		{"watch of the prefix", watch("shop/", "shop0"), true, true},
		{"watch outside", watch("secret", ""), true, false},
		{"watch without an end", watch("shop/", "\x00"), true, false},
		{"grant", grant, false, true},
		{"renew", renew, false, true},
		{"keys of a lease inside", keysOf(ownLease), true, true},
		{"keys of a lease outside", keysOf(foreignLease), true, false},
		{"revoke with keys outside", revoke(foreignLease), false, false},
		{"revoke with keys inside", revoke(ownLease), false, true},
		{"compact", compact, false, false},
	} {
		for _, caller := range []struct {
			name    string
			server  *server
			allowed bool
		}{{"reports", reports, row.reports}, {"shop", shop, row.shop}} {
			if what, err := caller.name+": "+row.name, row.call(caller.server); caller.allowed {
				expect(t, what, err, nil)
			} else {
				expectRefusal(t, what, err, codes.PermissionDenied, "etcdserver: permission denied")
			}
		}
	}
	expect(t, "client: compact", compact(client), nil)

	for name, s := range map[string]*server{
		"plaintext":      dial(t, strings.Replace(c.Gateways[0], "https", "http", 1), nil),
		"no certificate": c.dialAs(t, ""),
		"unlisted name":  c.dialAs(t, "unlisted"),
	} {
		// gRPC reconnects again and again after a refusal, so the call needs a time limit.
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		expect(t, name+" may write", errorOf(s.Put(ctx, &pb.PutRequest{Key: []byte("refused")})) == nil, false)
		cancel()
		s.conn.Close()
		code, _ := s.page("GET", "/metrics")
		expect(t, name+" may read the metrics", code == http.StatusOK, false)
	}
	// Only the allowed put, deletion and revocation have changed anything.
	remaining := must(client.list(ctx, 0))
	expect(t, "revision", remaining.Header.Revision, revision+3)
	expect(t, "keys", remaining.Count, 1)
	expect(t, "health", client.health(), http.StatusOK)
	url := must(client.MemberList(ctx, &pb.MemberListRequest{})).Members[0].ClientURLs[0]
	expect(t, url+" is the URL of a gateway", slices.Contains(c.Gateways, url), true)

	// The gateway stands in for an etcd that requires TLS.
	verb := []string{"etcd", "import", "--prefix=copy/", "--from", c.Gateways[0]}
	expectFailure(t, errorOf(c.try(verb...)), "needs TLS")
	verb = append(verb, "--from-ca-path", c.file("ca.pem"), "--from-cert-path", c.file("reports.pem"), "--from-key-path", c.file("reports.key"))
	expect(t, "keys imported with TLS", c.report(t, verb...)["keys"], "1")
}
