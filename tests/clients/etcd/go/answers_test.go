package etcd

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// ttlTolerance is how many seconds the remaining times of a lease may differ by.
const ttlTolerance = 10

// comparison sends each request to a real etcd and to one of two gateways, and fails if the answers differ.
type comparison struct {
	generator
	t        *testing.T
	ctx      context.Context
	prefix   string
	etcd     *server
	gateways [2]*server
	// outcomes counts the kinds of etcd's answers.
	outcomes map[string]int
}

func newComparison(ctx context.Context, t *testing.T, stream uint64) *comparison {
	c := &comparison{t: t, ctx: ctx, prefix: newPrefix(t), etcd: startEtcd(t), outcomes: map[string]int{}}
	c.generator = generator{Rand: rand.New(rand.NewPCG(*seed, stream)), revision: 1}
	for i := range c.gateways {
		c.gateways[i] = sharedCluster().startGateway(t, c.prefix)
	}
	return c
}

// restartGateway replaces a gateway by one that has to read keys and history from the stores.
func (c *comparison) restartGateway(i int) {
	c.gateways[i].awaitApplied(c.ctx, c.t)
	c.gateways[i].kill()
	c.gateways[i] = sharedCluster().startGateway(c.t, c.prefix)
	// A new writer gives each lease its full time, as a new leader of etcd does. This etcd has
	// had none, so both sides renew.
	for _, lease := range must(c.etcd.LeaseLeases(c.ctx, &pb.LeaseLeasesRequest{})).Leases {
		for _, s := range []*server{c.etcd, c.gateways[i]} {
			must(s.keepAlive(c.ctx, &pb.LeaseKeepAliveRequest{ID: lease.ID}))
		}
	}
}

func (c *comparison) count(outcome string, happened bool) {
	if happened {
		c.outcomes[outcome]++
	}
}

// anonymize clears the fields that identify a server, in all headers of a message.
func anonymize(message protoreflect.Message) {
	if header, ok := message.Interface().(*pb.ResponseHeader); ok {
		header.ClusterId, header.MemberId, header.RaftTerm = 0, 0, 0
	}
	message.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case field.Message() == nil || field.Message().Name() == "KeyValue":
		case field.IsList():
			for i := range value.List().Len() {
				anonymize(value.List().Get(i).Message())
			}
		default:
			anonymize(value.Message())
		}
		return true
	})
}

// shown formats a message only when it is printed.
type shown struct{ proto.Message }

func (s shown) String() string {
	return fmt.Sprintf("%T %.3000s", s.Message, prototext.MarshalOptions{}.Format(s.Message))
}

func (c *comparison) requireEqual(what any, got, want proto.Message) {
	c.t.Helper()
	anonymize(got.ProtoReflect())
	anonymize(want.ProtoReflect())
	if !bytes.Equal(must(proto.Marshal(got)), must(proto.Marshal(want))) {
		c.t.Fatalf("at revision %d, compacted %d: %v\ngateway: %s\netcd:    %s", c.revision, c.compacted, what, shown{got}, shown{want})
	}
}

type response interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
}

// ask returns etcd's response, which is nil after an error.
func ask[R response](c *comparison, request proto.Message, call func(*server) (R, error)) R {
	c.t.Helper()
	want, wantErr := call(c.etcd)
	got, gotErr := call(pick(c.Rand, c.gateways[:]...))
	what := shown{request}
	c.requireEqual(what, status.Convert(gotErr).Proto(), status.Convert(wantErr).Proto())
	if wantErr != nil {
		c.count(strings.TrimPrefix(status.Convert(wantErr).Message(), "etcdserver: "), true)
		return want
	}
	if want, ok := any(want).(*pb.LeaseTimeToLiveResponse); ok {
		if got := any(got).(*pb.LeaseTimeToLiveResponse); want.TTL > 0 && max(got.TTL-want.TTL, want.TTL-got.TTL) <= ttlTolerance {
			got.TTL = want.TTL
		}
	}
	c.requireEqual(what, got, want)
	c.revision = want.GetHeader().GetRevision()
	return want
}

func (c *comparison) get(r *pb.RangeRequest) *pb.RangeResponse {
	return ask(c, r, func(s *server) (*pb.RangeResponse, error) { return s.Range(c.ctx, r) })
}

// stream compares the merged chunks, because each server chooses their sizes.
func (c *comparison) stream(r *pb.RangeRequest) *pb.RangeResponse {
	return ask(c, r, func(s *server) (*pb.RangeResponse, error) {
		merged, chunks := &pb.RangeResponse{}, must(s.RangeStream(c.ctx, r))
		for {
			chunk, err := chunks.Recv()
			if err == io.EOF {
				return merged, nil
			} else if err != nil {
				return nil, err
			}
			proto.Merge(merged, chunk.RangeResponse)
		}
	})
}

func (c *comparison) put(r *pb.PutRequest) *pb.PutResponse {
	return ask(c, r, func(s *server) (*pb.PutResponse, error) { return s.Put(c.ctx, r) })
}

func (c *comparison) delete(r *pb.DeleteRangeRequest) *pb.DeleteRangeResponse {
	return ask(c, r, func(s *server) (*pb.DeleteRangeResponse, error) { return s.DeleteRange(c.ctx, r) })
}

func (c *comparison) txn(r *pb.TxnRequest) *pb.TxnResponse {
	return ask(c, r, func(s *server) (*pb.TxnResponse, error) { return s.Txn(c.ctx, r) })
}

func (c *comparison) compact(revision int64) {
	r := &pb.CompactionRequest{Revision: revision, Physical: c.percent(50)}
	if ask(c, r, func(s *server) (*pb.CompactionResponse, error) { return s.Compact(c.ctx, r) }) != nil {
		c.compacted = revision
		c.count("compaction", true)
	}
}

func (c *comparison) grant(r *pb.LeaseGrantRequest) {
	ask(c, r, func(s *server) (*pb.LeaseGrantResponse, error) { return s.LeaseGrant(c.ctx, r) })
}

func (c *comparison) revoke(id int64) {
	r, before := &pb.LeaseRevokeRequest{ID: id}, c.revision
	ask(c, r, func(s *server) (*pb.LeaseRevokeResponse, error) { return s.LeaseRevoke(c.ctx, r) })
	c.count("revocation with keys", c.revision > before)
}

func (c *comparison) randomLeaseRequest() {
	switch kind := c.IntN(100); {
	case kind < 35:
		c.grant(c.grantRequest())
	case kind < 50:
		c.revoke(c.lease())
	case kind < 65:
		r := &pb.LeaseKeepAliveRequest{ID: c.lease()}
		got := ask(c, r, func(s *server) (*pb.LeaseKeepAliveResponse, error) { return s.keepAlive(c.ctx, r) })
		c.count("renewal", got.GetTTL() > 0)
		c.count("renewal of no lease", got.GetTTL() == 0)
	case kind < 92:
		r := &pb.LeaseTimeToLiveRequest{ID: c.lease(), Keys: c.percent(80)}
		got := ask(c, r, func(s *server) (*pb.LeaseTimeToLiveResponse, error) {
			response, err := s.LeaseTimeToLive(c.ctx, r)
			slices.SortFunc(response.GetKeys(), bytes.Compare)
			return response, err
		})
		c.count("keys of a lease", len(got.GetKeys()) > 0)
	default:
		r := &pb.LeaseLeasesRequest{}
		got := ask(c, r, func(s *server) (*pb.LeaseLeasesResponse, error) {
			response, err := s.LeaseLeases(c.ctx, r)
			slices.SortFunc(response.GetLeases(), func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
			return response, err
		})
		c.count("list of leases", len(got.GetLeases()) > 1)
	}
}

func (c *comparison) randomRequest(watches *watchComparison) {
	switch kind := c.IntN(1000); {
	case kind < 220:
		r := c.rangeRequest()
		got := c.get(r)
		c.count("old revision", len(got.GetKvs()) > 0 && r.Revision > 0 && r.Revision < c.revision)
		c.count("limit", got.GetMore())
		c.count("sort", len(got.GetKvs()) > 2 && r.SortTarget != pb.RangeRequest_KEY)
		c.count("filter", got != nil && len(got.Kvs) > 0 && !got.More && int(got.Count) > len(got.Kvs))
	case kind < 270:
		r := c.rangeRequest()
		if r.SortOrder == pb.RangeRequest_NONE {
			// With another target, etcd sorts each chunk by itself, so its answer depends on their sizes.
			r.SortTarget = pb.RangeRequest_KEY
		}
		c.count("stream", len(c.stream(r).GetKvs()) > 1)
	case kind < 520:
		r := c.putRequest()
		c.count("put that keeps a field", c.put(r) != nil && (r.IgnoreValue || r.IgnoreLease))
	case kind < 570:
		c.count("deletion of several keys", c.delete(c.deleteRequest()).GetDeleted() > 1)
	case kind < 840:
		r, before := c.txnRequest(0), c.revision
		got := c.txn(r)
		c.count("comparison holds", got.GetSucceeded() && len(r.Compare) > 0)
		c.count("comparison fails", got != nil && !got.Succeeded)
		isNested := func(op *pb.ResponseOp) bool { return len(op.GetResponseTxn().GetResponses()) > 0 }
		c.count("nested write", c.revision > before && slices.ContainsFunc(got.Responses, isNested))
	case kind < 950:
		c.randomLeaseRequest()
	case kind < 957:
		// Whether a watcher that is behind survives a compaction depends on timing.
		watches.catchUp()
		c.compact(c.anyRevision())
	case kind < 993:
		watches.create(c.watchRequest())
	default:
		watches.cancel(c.Int64N(5))
	}
}

func TestRandomRequestsGetEtcdsAnswers(t *testing.T) {
	ctx := begin(t)
	rounds, requests := scaled(8, 16), 250
	for stream := range scaled[uint64](1, 4) {
		t.Run(fmt.Sprint(stream), func(t *testing.T) {
			c := newComparison(ctx, t, stream)
			for round := range rounds {
				watches := c.openWatches()
				for range requests {
					c.randomRequest(watches)
				}
				watches.close()
				if round%2 == 1 && round < rounds-1 {
					c.restartGateway(c.IntN(2))
				}
			}
			t.Log(c.outcomes)
			for _, outcome := range []string{
				"old revision", "limit", "sort", "filter", "stream", "put that keeps a field", "deletion of several keys",
				"comparison holds", "comparison fails", "nested write", "compaction", "revocation with keys", "renewal",
				"renewal of no lease", "keys of a lease", "list of leases", "key is not provided", "key not found",
				"value is provided", "lease is provided", "too many operations in txn request", "invalid sort option",
				"duplicate key given in txn request", "mvcc: required revision has been compacted", "too large lease TTL",
				"mvcc: required revision is a future revision", "requested lease not found", "lease already exists",
				"put event", "delete event", "event with prev_kv", "watch of the past", "compacted watch", "canceled watch",
				"mvcc: watcher range is empty", "mvcc: duplicate watch ID provided on the WatchStream",
			} {
				if c.outcomes[outcome] < 3 {
					t.Errorf("the requests had the outcome %q only %d times", outcome, c.outcomes[outcome])
				}
			}
		})
	}
}

// The data exceed a page of a scan, a chunk of a stream, a part of a record and a region.
func TestLargeResultsGetEtcdsAnswers(t *testing.T) {
	c := newComparison(begin(t), t, 0)
	const keys, perTxn, lease = 3000, 100, 7
	c.grant(&pb.LeaseGrantRequest{ID: lease, TTL: 1000})
	for batch := range slices.Chunk(c.Perm(keys), perTxn) {
		r := &pb.TxnRequest{}
		for _, n := range batch {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "k%04d", n), Value: fmt.Appendf(nil, "%x%01000d", c.Uint64(), n)}
			put.Lease = int64(n % 2 * lease)
			r.Success = append(r.Success, putOp(put))
		}
		c.txn(r)
	}
	full := c.revision
	c.revoke(lease)
	c.restartGateway(0)
	c.restartGateway(1)
	for _, revision := range scaled([]int64{full}, []int64{0, full, full / 2}) {
		for _, r := range []*pb.RangeRequest{
			{}, {Limit: 1200}, {CountOnly: true}, {KeysOnly: true, Limit: 1},
			{Limit: 5, SortOrder: pb.RangeRequest_DESCEND},
			{Limit: 20, SortOrder: pb.RangeRequest_ASCEND, SortTarget: pb.RangeRequest_VALUE},
			{Limit: 70, MinModRevision: full / 3},
		} {
			r.Key, r.RangeEnd, r.Revision = []byte("k"), []byte("l"), revision
			c.get(r)
			if r.SortOrder == pb.RangeRequest_NONE && r.MinModRevision == 0 {
				c.stream(r)
			}
		}
	}

	watches := c.openWatches()
	for _, fragment := range []bool{false, true} {
		watches.create(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), StartRevision: full - 2, PrevKv: true, Fragment: fragment})
	}
	expect(t, "deleted keys", c.delete(&pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true}).Deleted, keys/2)
	watches.close()
	expect(t, "the gateway has sent fragments", watches.gateway.fragments > 0, true)

	for _, size := range []int{1500 << 10, 1600 << 10} {
		put := &pb.PutRequest{Key: []byte("large"), Value: make([]byte, size), PrevKv: true}
		c.put(put)
		c.txn(&pb.TxnRequest{Success: []*pb.RequestOp{putOp(put)}})
	}
	expect(t, "oversized requests", c.outcomes["request is too large"], 2)
	for id, ttl := range []int64{-1, 0, 1, 9_000_000_000} {
		c.grant(&pb.LeaseGrantRequest{ID: int64(100 + id), TTL: ttl})
	}
}
