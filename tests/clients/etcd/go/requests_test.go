package etcd

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// stableSortMax is the number of keys up to which etcd's sort keeps ties in the order of the keys.
const stableSortMax = 12

// keySpace is sorted. Its keys are prefixes of each other, and have the lowest and the highest byte.
var keySpace = slices.Sorted(slices.Values([]string{
	"\x00", "\x00\x00", "\x01", "/", "a", "a\x00", "a/", "a/1", "a/2", "a/2/x", "a0", "b", "b\xff", "b\xff\xff", "c",
	"12345678", "12345678\x00", "l/turn", "\x80\xc3\x28", "\xff", "\xff\xff", "long" + strings.Repeat("g", 700),
}))

// generator makes random requests, of which a few are invalid.
type generator struct {
	*rand.Rand
	// The newest and the compacted revision, by etcd's answers.
	revision, compacted int64
	// Whether etcd permits an empty range to a user depends on the shape of its tree of permissions.
	avoidsEmptyRanges bool
}

func pick[T any](random *rand.Rand, choices ...T) T {
	return choices[random.IntN(len(choices))]
}

func (g *generator) percent(chance int) bool {
	return g.IntN(100) < chance
}

func (g *generator) key() []byte {
	if g.IntN(150) == 0 {
		return nil
	}
	return []byte(pick(g.Rand, keySpace...))
}

// span returns a range that has at most keysMax keys.
func (g *generator) span(keysMax int) (key, end []byte) {
	first := g.IntN(len(keySpace))
	key = []byte(keySpace[first])
	switch after := first + 1 + g.IntN(keysMax); {
	case g.percent(25):
		return g.key(), nil
	case g.percent(6) && !g.avoidsEmptyRanges:
		// This range is empty, unless its end is the zero byte.
		if end = []byte(keySpace[g.IntN(first+1)]); string(end) != "\x00" {
			return key, end
		}
		return key, nil
	case after >= len(keySpace):
		return key, everything
	default:
		return key, []byte(keySpace[after])
	}
}

func (g *generator) value() []byte {
	if g.percent(10) {
		return fmt.Appendf(nil, "%0*d", g.IntN(5000), g.Int())
	}
	// These are large enough for blobs, and few enough for comparisons to find them equal.
	if g.percent(25) {
		return fmt.Appendf(nil, "%03000d", g.IntN(3))
	}
	return []byte(pick(g.Rand, "", "\x00", "x", "xx", "y", "\xff\xfe"))
}

func (g *generator) lease() int64 {
	return pick[int64](g.Rand, 1, 2, 3, -5, math.MaxInt64, math.MinInt64)
}

// anyRevision is often at or beside the limits of the history.
func (g *generator) anyRevision() int64 {
	if g.percent(60) {
		return g.compacted + g.Int64N(g.revision-g.compacted+1)
	}
	return pick(g.Rand, g.compacted-1, g.compacted, g.compacted+1, g.revision-1, g.revision, g.revision+1, g.revision+3, 1, -1, -7)
}

func (g *generator) sometimesRevision(chance int) int64 {
	if g.percent(chance) {
		return g.anyRevision()
	}
	return 0
}

func (g *generator) rangeRequest() *pb.RangeRequest {
	r := &pb.RangeRequest{Revision: g.sometimesRevision(40), KeysOnly: g.percent(20), CountOnly: g.percent(8), Serializable: g.percent(10)}
	if g.percent(40) {
		r.Limit = pick[int64](g.Rand, 1, 1, 2, 3, 5, 11, -1, math.MaxInt64-1)
	}
	if g.percent(40) {
		r.SortOrder, r.SortTarget = pb.RangeRequest_SortOrder(g.IntN(3)), pb.RangeRequest_SortTarget(g.IntN(5))
	} else if g.percent(2) {
		r.SortOrder, r.SortTarget = pb.RangeRequest_SortOrder(g.IntN(5)), pb.RangeRequest_SortTarget(4+g.IntN(3))
	}
	if g.percent(25) {
		r.MinModRevision, r.MaxModRevision = g.sometimesRevision(35), g.sometimesRevision(35)
		r.MinCreateRevision, r.MaxCreateRevision = g.sometimesRevision(35), g.sometimesRevision(35)
	}
	if r.Key, r.RangeEnd = g.span(stableSortMax); r.SortTarget == pb.RangeRequest_KEY {
		r.Key, r.RangeEnd = g.span(2 * len(keySpace))
	}
	return r
}

func (g *generator) putRequest() *pb.PutRequest {
	r := &pb.PutRequest{Key: g.key(), PrevKv: g.percent(50), IgnoreValue: g.percent(8), IgnoreLease: g.percent(8)}
	if !r.IgnoreValue || g.percent(20) {
		r.Value = g.value()
	}
	if g.percent(25) {
		r.Lease = g.lease()
	}
	return r
}

func (g *generator) deleteRequest() *pb.DeleteRangeRequest {
	key, end := g.span(pick(g.Rand, 2, 2, 3, 8))
	return &pb.DeleteRangeRequest{Key: key, RangeEnd: end, PrevKv: g.percent(50)}
}

func (g *generator) comparison() *pb.Compare {
	c := &pb.Compare{Result: pb.Compare_CompareResult(g.IntN(4)), Target: pb.Compare_CompareTarget(g.IntN(5))}
	c.Key, c.RangeEnd = g.span(4)
	operand := c.Target
	if g.percent(5) {
		// The operand is missing, or of another target.
		operand = pb.Compare_CompareTarget(g.IntN(6))
	}
	switch operand {
	case pb.Compare_VERSION:
		c.TargetUnion = &pb.Compare_Version{Version: g.Int64N(4)}
	case pb.Compare_CREATE:
		c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: g.sometimesRevision(70)}
	case pb.Compare_MOD:
		c.TargetUnion = &pb.Compare_ModRevision{ModRevision: g.sometimesRevision(70)}
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: g.value()}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: pick(g.Rand, 0, g.lease())}
	}
	return c
}

func putOp(request *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: request}}
}

func rangeOp(request *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: request}}
}

func txnOp(request *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: request}}
}

func (g *generator) branch(depth int) (ops []*pb.RequestOp) {
	for range g.IntN(4) {
		switch kind := g.IntN(100); {
		case kind < 35:
			ops = append(ops, putOp(g.putRequest()))
		case kind < 48:
			ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: g.deleteRequest()}})
		case kind < 70 && depth < 2:
			ops = append(ops, txnOp(g.txnRequest(depth+1)))
		case kind == 99 && g.percent(30):
			ops = append(ops, &pb.RequestOp{})
		default:
			ops = append(ops, rangeOp(g.rangeRequest()))
		}
	}
	return ops
}

func (g *generator) txnRequest(depth int) *pb.TxnRequest {
	r := &pb.TxnRequest{Success: g.branch(depth), Failure: g.branch(depth)}
	for range g.IntN(3) {
		r.Compare = append(r.Compare, g.comparison())
	}
	if g.percent(4) {
		// A transaction may have 128 operations, less those of the transactions around it.
		for count := 125 + g.IntN(7); len(r.Failure) < count; {
			r.Failure = append(r.Failure, rangeOp(&pb.RangeRequest{Key: []byte(pick(g.Rand, keySpace...)), CountOnly: true}))
		}
	}
	return r
}

// grantRequest asks for times that outlast the test.
func (g *generator) grantRequest() *pb.LeaseGrantRequest {
	return &pb.LeaseGrantRequest{ID: g.lease(), TTL: pick[int64](g.Rand, 1000, 2000, 86400, 9_000_000_001)}
}

func (g *generator) watchRequest() *pb.WatchCreateRequest {
	r := &pb.WatchCreateRequest{StartRevision: g.sometimesRevision(70), PrevKv: g.percent(50), Fragment: g.percent(20)}
	r.Key, r.RangeEnd = g.span(len(keySpace))
	if g.percent(8) {
		r.Key, r.RangeEnd = []byte("b"), []byte(pick(g.Rand, "a", "b"))
	}
	if g.percent(12) {
		r.StartRevision = g.compacted - 1 - g.Int64N(3)
	}
	if g.percent(45) {
		r.WatchId = pick[int64](g.Rand, 1, 2, 3, 1<<40)
	}
	for g.percent(25) {
		r.Filters = append(r.Filters, pb.WatchCreateRequest_FilterType(g.IntN(3)))
	}
	return r
}
