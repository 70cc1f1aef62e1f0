package etcd

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// theWriter stands for the gateway that writes the log at the time of a fault.
const theWriter = "writer"

// kind returns how the names of the processes with a role begin.
func (c *cluster) kind(role string) string {
	if c.Processes[0].Name == "node-1" {
		return "node"
	}
	return role
}

func (c *cluster) writer(t *testing.T) (process string) {
	eventually(t, "a gateway writes", func() bool {
		for index, url := range c.Gateways {
			if dial(t, url, nil).metric(t, "is_writer") == 1 {
				process = fmt.Sprint(c.kind("etcd"), "-", index+1)
			}
		}
		return process != ""
	})
	return process
}

// injectFaults stops one process at a time. `advance` waits until the workload has made progress, which it must do
// while a store or a gateway is down, and after each repair.
func injectFaults(t *testing.T, c *cluster, advance func(when string)) {
	type fault struct{ verb, repair, process string }
	random := rand.New(rand.NewPCG(*seed, 0))
	store := c.kind("store")
	one := func(role string) string { return fmt.Sprint(c.kind(role), "-", random.IntN(3)+1) }
	var faults []fault
	for round := range scaled(1, 4) {
		// Every store is killed, so a leader of each region is among them.
		faults = append(faults, fault{"kill", "start", store + "-1"}, fault{"kill", "start", store + "-2"}, fault{"kill", "start", store + "-3"},
			fault{"kill", "start", theWriter}, fault{"pause", "resume", theWriter})
		if round > 0 {
			faults = append(faults, fault{"kill", "start", one("etcd")}, fault{"stop", "start", theWriter}, fault{"pause", "resume", one("etcd")},
				fault{"pause", "resume", one("store")}, fault{"kill", "start", c.kind("scheduler") + "-1"})
		}
	}
	random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	advance("before the faults")
	for _, f := range faults {
		if f.process == theWriter {
			f.process = c.writer(t)
		}
		began := time.Now()
		c.run(t, "playground", f.verb, f.process)
		if f.verb == "pause" {
			// The pause outlasts the time limit of the clients, and may block the owner of a lock.
			time.Sleep(1500 * time.Millisecond)
		} else if f.process != "scheduler-1" {
			advance("without " + f.process)
		}
		c.run(t, "playground", f.repair, f.process)
		for _, url := range c.Gateways {
			gateway := dial(t, url, nil)
			eventually(t, url+" is healthy", func() bool { return gateway.health() == http.StatusOK })
			gateway.conn.Close()
		}
		advance("after " + f.repair + " " + f.process)
		t.Logf("%s %s took %v", f.verb, f.process, time.Since(began).Round(time.Millisecond))
	}
}

func awaitMore(t *testing.T, what string, counter *atomic.Int64, more int64) {
	t.Helper()
	target := counter.Load() + more
	eventually(t, what, func() bool { return counter.Load() >= target })
}

// workers runs functions until they are stopped, or the test ends.
type workers struct {
	sync.WaitGroup
	ctx    context.Context
	cancel context.CancelFunc
}

func newWorkers(ctx context.Context, t *testing.T) *workers {
	w := &workers{}
	w.ctx, w.cancel = context.WithCancel(ctx)
	t.Cleanup(w.stop)
	return w
}

func (w *workers) repeat(step func()) {
	w.Go(func() {
		for w.ctx.Err() == nil {
			step()
		}
	})
}

func (w *workers) stop() {
	w.cancel()
	w.Wait()
}

func registerKey(n int) []byte {
	return fmt.Appendf(nil, "r%d", n)
}

// Values are padded, so that the log fills regions and they split.
func encodeValue(value int64) []byte {
	return fmt.Appendf(nil, "%0500d", value)
}

func decodeRegister(kv *mvccpb.KeyValue) (key int, r register) {
	value := must(strconv.ParseInt(string(kv.Value), 10, 64))
	return int(kv.Key[1] - '0'), register{value, kv.CreateRevision, kv.ModRevision, kv.Version}
}

func execute(ctx context.Context, s *server, in input) (output, error) {
	answer := func(header *pb.ResponseHeader, wrote bool, kvs ...*mvccpb.KeyValue) output {
		out := output{revision: header.GetRevision(), wrote: wrote}
		for _, kv := range kvs {
			if kv != nil && len(kv.Key) == 2 {
				key, r := decodeRegister(kv)
				out.seen[key] = r
			}
		}
		return out
	}
	key, wait := registerKey(in.key), grpc.WaitForReady(true)
	get, put := &pb.RangeRequest{Key: key}, &pb.PutRequest{Key: key, Value: encodeValue(in.value), PrevKv: true}
	switch in.kind {
	case opList:
		// The filter leaves out the ballast.
		get = &pb.RangeRequest{Key: registerKey(0), RangeEnd: registerKey(registers), MinModRevision: ballastRevision + 1}
		fallthrough
	case opGet:
		r, err := s.Range(ctx, get, wait)
		return answer(r.GetHeader(), false, r.GetKvs()...), err
	case opPut:
		r, err := s.Put(ctx, put, wait)
		return answer(r.GetHeader(), true, r.GetPrevKv()), err
	case opDelete:
		r, err := s.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key, PrevKv: true}, wait)
		return answer(r.GetHeader(), r.GetDeleted() > 0, r.GetPrevKvs()...), err
	}
	unchanged := &pb.Compare{Key: key, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: in.modified}}
	r, err := s.Txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{unchanged}, Success: []*pb.RequestOp{putOp(put)}, Failure: []*pb.RequestOp{rangeOp(get)}}, wait)
	if err != nil {
		return output{}, err
	}
	return answer(r.Header, r.Succeeded, append(r.Responses[0].GetResponseRange().GetKvs(), r.Responses[0].GetResponsePut().GetPrevKv())...), nil
}

// ballastRevision is the revision after the keys that lie between the registers were written.
const ballastRevision = 1 + registers - 1

// follow returns the events after the ballast, up to the put of the key `end`. Each revision has one event.
func follow(ctx context.Context, client *clientv3.Client) ([]*mvccpb.Event, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var events []*mvccpb.Event
	next := int64(ballastRevision + 1)
	for r := range client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(next), clientv3.WithPrevKV()) {
		if r.Err() != nil {
			return nil, r.Err()
		}
		if r.IsProgressNotify() && r.Header.Revision >= next {
			return nil, fmt.Errorf("the progress to %d has overtaken the event of %d", r.Header.Revision, next)
		}
		for _, event := range r.Events {
			if event.Kv.ModRevision != next {
				return nil, fmt.Errorf("got revision %d, want %d", event.Kv.ModRevision, next)
			}
			if string(event.Kv.Key) == "end" {
				return events, nil
			}
			if events, next = append(events, event), next+1; next%50 == 0 {
				go client.RequestProgress(ctx)
			}
		}
	}
	return nil, fmt.Errorf("the watch has ended before revision %d", next)
}

// matchEvents checks that each acknowledged write has its event. A write with an unknown outcome gets the revisions
// of the other events that it may have caused; without any, it is left out.
func matchEvents(t *testing.T, history []porcupine.Operation, events []*mvccpb.Event) (matched []porcupine.Operation, unacknowledged int) {
	causes := func(in input, event *mvccpb.Event) bool {
		if string(event.Kv.Key) != string(registerKey(in.key)) || (in.kind == opDelete) != (event.Type == mvccpb.Event_DELETE) {
			return false
		}
		return in.kind == opDelete || string(event.Kv.Value) == string(encodeValue(in.value))
	}
	unclaimed := map[int64]*mvccpb.Event{}
	for _, event := range events {
		unclaimed[event.Kv.ModRevision] = event
	}
	for _, op := range history {
		if out, ok := op.Output.(output); ok && out.wrote {
			in, event := op.Input.(input), unclaimed[out.revision]
			var replaced register
			if event.GetPrevKv() != nil {
				_, replaced = decodeRegister(event.PrevKv)
			}
			if event == nil || !causes(in, event) || replaced != out.seen[in.key] {
				t.Fatalf("the write %+v with the outcome %+v has the event %s", in, out, shown{event})
			}
			delete(unclaimed, out.revision)
		}
	}
	for _, op := range history {
		if revisions, isUnknown := op.Output.(unknown); isUnknown {
			for revision, event := range unclaimed {
				if causes(op.Input.(input), event) {
					revisions = append(revisions, revision)
				}
			}
			if op.Output = revisions; len(revisions) == 0 {
				continue
			}
		}
		matched = append(matched, op)
	}
	return matched, len(unclaimed)
}

func TestHistoriesUnderFaultsOfNodesAreLinearizable(t *testing.T) {
	ctx := begin(t)
	c := startCluster(t, "--nodes=3", "--etcd", "--region-max-size=1MiB")
	checkHistories(ctx, t, c, func(advance func(when string)) { injectFaults(t, c, advance) })
}

func TestHistoriesUnderFaultsOfSeparateServersAreLinearizable(t *testing.T) {
	ctx := begin(t)
	c := startCluster(t, "--stores=3", "--etcd=3", "--region-max-size=1MiB")
	checkHistories(ctx, t, c, func(advance func(when string)) { injectFaults(t, c, advance) })
}

// checkHistories runs clients and watchers on three gateways until `inject` returns. Their history must be
// linearizable, and each watcher must get every event.
func checkHistories(ctx context.Context, t *testing.T, c *cluster, inject func(advance func(when string))) {
	first := dial(t, c.Gateways[0], nil)
	for n := range registers - 1 {
		ballast := &pb.TxnRequest{}
		// The keys are long, because a large value would be stored in the log and not in their rows.
		for part := range 120 {
			value := make([]byte, 1900)
			key := fmt.Appendf(registerKey(n), "/%03d/%02000d", part, 0)
			rand.NewChaCha8([32]byte{byte(n), byte(part)}).Read(value)
			ballast.Success = append(ballast.Success, putOp(&pb.PutRequest{Key: key, Value: value}))
		}
		must(first.Txn(ctx, ballast))
	}
	eventually(t, "the keys span several regions", func() bool {
		return strings.Count(c.run(t, "region", "ls", "--txn", "--prefix=etcd/k/", "--output=jsonl"), "\n") > 1
	})

	// One watcher stays with each gateway, and one moves between them.
	watchers, watched := newWorkers(ctx, t), make([][]*mvccpb.Event, 4)
	for i, urls := range [][]string{c.Gateways[:1], c.Gateways[1:2], c.Gateways[2:], c.Gateways} {
		client := newClient(t, urls...)
		watchers.Go(func() {
			var err error
			if watched[i], err = follow(watchers.ctx, client); err != nil && !errors.Is(ctx.Err(), context.Canceled) {
				t.Errorf("the watcher of %v: %v", urls, err)
			}
		})
	}

	clients, histories, start := newWorkers(ctx, t), make([][]porcupine.Operation, 9), time.Now()
	var values, writes atomic.Int64
	for id := range histories {
		gateway, random := dial(t, c.Gateways[id%3], nil), rand.New(rand.NewPCG(*seed, uint64(id)))
		var known [registers]register
		clients.repeat(func() {
			time.Sleep(time.Duration(random.IntN(20)) * time.Millisecond)
			in := input{kind: pick(random, opGet, opGet, opGet, opPut, opPut, opCompareAndPut, opCompareAndPut, opDelete), key: random.IntN(registers)}
			if in.value, in.modified = values.Add(1), known[in.key].modified; random.IntN(40) == 0 {
				in.kind = opList
			}
			// Some clients give up at once, so that there are always writes with unknown outcomes.
			limit := time.Second
			if random.IntN(20) == 0 {
				limit = time.Duration(random.IntN(5000)) * time.Microsecond
			}
			began := time.Now()
			ctx, cancel := context.WithTimeout(clients.ctx, limit)
			defer cancel()
			op := porcupine.Operation{ClientId: id, Input: in, Call: int64(began.Sub(start))}
			out, err := execute(ctx, gateway, in)
			op.Output, op.Return = out, int64(time.Since(start))
			hasGivenUp := clients.ctx.Err() != nil || time.Since(began) >= limit
			if err != nil && !hasGivenUp && status.Code(err) != codes.Unavailable {
				t.Errorf("%+v: a fault has caused %v", in, err)
			}
			switch {
			case err == nil:
				if known[in.key] = out.seen[in.key]; out.wrote {
					writes.Add(1)
				}
			case in.kind == opGet || in.kind == opList:
				return
			default:
				op.Output = unknown(nil)
			}
			histories[id] = append(histories[id], op)
		})
	}
	inject(func(when string) { awaitMore(t, "writes succeed "+when, &writes, scaled[int64](30, 100)) })
	clients.stop()

	history := slices.Concat(histories...)
	last := porcupine.Operation{Input: input{kind: opList}, Call: int64(time.Since(start))}
	last.Output = must(execute(ctx, first, input{kind: opList}))
	last.Return = int64(time.Since(start))
	first.put(ctx, "end", "", 0)
	watchers.Wait()
	events := must(follow(ctx, newClient(t, c.Gateways...)))
	for i, own := range watched {
		if !slices.EqualFunc(own, events, func(a, b *mvccpb.Event) bool { return proto.Equal(a, b) }) {
			t.Errorf("the %d events of watcher %d differ from the %d that a new watcher gets", len(own), i, len(events))
		}
	}
	history, unacknowledged := matchEvents(t, append(history, last), events)
	t.Logf("%d operations, %d events, %d of them unacknowledged", len(history), len(events), unacknowledged)
	expect(t, "writes with unknown outcomes have taken effect", unacknowledged > 0, true)
	expect(t, "linearizability", linearize(ballastRevision, history), porcupine.Ok)
}

// contest counts the owners of a lock, or the leaders of an election.
type contest struct {
	name    string
	acquire func(ctx context.Context, session *concurrency.Session) error
	// The candidates include the owner. A handover is a term that ends while another candidate waits.
	owners, candidates, handovers atomic.Int64
}

func newLockContest() *contest {
	return &contest{name: "lock", acquire: func(ctx context.Context, session *concurrency.Session) error {
		return concurrency.NewMutex(session, "lock").Lock(ctx)
	}}
}

// compete takes one turn. Each has a lease of its own, so a delayed write of an earlier turn cannot affect it.
func (c *contest) compete(ctx context.Context, t *testing.T, client *clientv3.Client) {
	session, err := concurrency.NewSession(client, concurrency.WithContext(ctx), concurrency.WithTTL(600))
	if err != nil {
		time.Sleep(20 * time.Millisecond)
		return
	}
	c.candidates.Add(1)
	if c.acquire(ctx, session) == nil {
		if owners := c.owners.Add(1); owners > 1 && ctx.Err() == nil {
			t.Errorf("the %s has %d owners", c.name, owners)
		}
		time.Sleep(20 * time.Millisecond)
		if c.owners.Add(-1); c.candidates.Load() > 1 {
			c.handovers.Add(1)
		}
	}
	c.candidates.Add(-1)
	session.Orphan()
	for ctx.Err() == nil {
		if _, err := client.Revoke(ctx, session.Lease()); err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func TestLocksElectionsAndLeasesUnderFaults(t *testing.T) {
	ctx := begin(t)
	c := startCluster(t, "--nodes=3", "--etcd", "--region-max-size=1MiB")
	client := newClient(t, c.Gateways...)

	const ttl, longTTL = 12, 1000
	grant := func(seconds int64, keys ...string) clientv3.LeaseID {
		id := must(client.Grant(ctx, seconds)).ID
		for _, key := range keys {
			must(client.Put(ctx, key, "", clientv3.WithLease(id)))
		}
		return id
	}
	// The kept lease is older than the abandoned one, so it would expire first.
	long, kept := grant(longTTL), grant(ttl, "lease/kept")
	must(client.KeepAlive(ctx, kept))
	granted := time.Now()
	abandoned := grant(ttl, "lease/abandoned/1", "lease/abandoned/2")
	deletions := client.Watch(ctx, "lease/", clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithFilterPut())
	expiry, lifetime := make(chan clientv3.WatchResponse, 1), time.Duration(0)
	go func() {
		r := <-deletions
		lifetime = time.Since(granted)
		expiry <- r
	}()

	lock := newLockContest()
	election := &contest{name: "election", acquire: func(ctx context.Context, session *concurrency.Session) error {
		e, name := concurrency.NewElection(session, "election"), fmt.Sprint(session.Lease())
		if err := e.Campaign(ctx, name); err != nil {
			return err
		}
		leader, err := concurrency.NewElection(session, "election").Leader(ctx)
		if errors.Is(err, concurrency.ErrElectionNoLeader) || err == nil && string(leader.Kvs[0].Value) != name {
			t.Errorf("%s has won the election, but the leader is %v, %v", name, leader, err)
		}
		return nil
	}}
	clients := []*clientv3.Client{newClient(t, c.Gateways...), newClient(t, c.Gateways...), newClient(t, c.Gateways...)}
	candidates := newWorkers(ctx, t)
	for _, own := range clients {
		candidates.repeat(func() { lock.compete(candidates.ctx, t, own) })
		candidates.repeat(func() { election.compete(candidates.ctx, t, own) })
	}

	left := int64(longTTL)
	injectFaults(t, c, func(when string) {
		awaitMore(t, "the lock is handed over "+when, &lock.handovers, scaled[int64](3, 10))
		awaitMore(t, "leaders are elected "+when, &election.handovers, scaled[int64](3, 10))
		// A reading of the lease clock can be up to a second ahead of the next one.
		if r, err := client.TimeToLive(ctx, long); err == nil {
			expect(t, fmt.Sprintf("%d s were left, and %d s are %s; the lease is not prolonged", left, r.TTL, when), r.TTL <= left+1, true)
			left = min(left, r.TTL)
		}
	})
	candidates.stop()

	eventually(t, "a lease expires", func() bool { return len(expiry) > 0 })
	var deleted []string
	for _, event := range (<-expiry).Events {
		deleted = append(deleted, string(event.Kv.Key))
	}
	expect(t, "deleted keys", fmt.Sprint(deleted), "[lease/abandoned/1 lease/abandoned/2]")
	expect(t, fmt.Sprintf("the lifetime %v is the granted one or longer", lifetime), lifetime > (ttl-1)*time.Second, true)
	expect(t, "time left of the abandoned lease", must(client.TimeToLive(ctx, abandoned)).TTL, -1)
	expect(t, "granted time of the kept lease", must(client.TimeToLive(ctx, kept)).GrantedTTL, ttl)
	expect(t, "keys with leases", must(client.Get(ctx, "lease/", clientv3.WithPrefix())).Count, 1)
}
