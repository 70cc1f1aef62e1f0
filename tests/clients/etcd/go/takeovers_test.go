package etcd

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// host is a gateway behind two relays, so its addresses outlast its process. The other gateways connect to `peers`.
type host struct {
	command        []string
	clients, peers *relay
	process        *process
	// direct bypasses the relays.
	direct *server
}

// boot starts a new process. The relays close their old connections, as a machine resets them after a restart.
func (h *host) boot(t *testing.T) {
	h.process = spawn(t, h.command...)
	address := h.process.address(t, "gateway listens")
	h.direct = dial(t, "http://"+address, nil)
	h.clients.setTarget(t, address)
	h.peers.setTarget(t, address)
}

// startHosts starts a cluster whose three gateways are hosts.
func startHosts(t *testing.T) (c *cluster, hosts []*host) {
	c = startCluster(t, "--stores=1", "--region-max-size=1MiB")
	for range 3 {
		h := &host{clients: startRelay(t), peers: startRelay(t)}
		h.command = c.gatewayCommand("etcd/", "--advertise-addr="+h.peers.address)
		h.boot(t)
		hosts, c.Gateways = append(hosts, h), append(c.Gateways, "http://"+h.clients.address)
	}
	return c, hosts
}

// writerFault is a fault that closes no connection, so the followers notice only silence.
type writerFault struct {
	name   string
	inject func(t *testing.T, writer *host, followers []*host) (repair func())
}

var writerFaults = []writerFault{
	// The old process stays stopped until the test ends, so its connections to the cluster are never closed.
	{"a power-off", func(t *testing.T, writer *host, _ []*host) func() {
		writer.process.signal("STOP")
		reconnect := cut(&writer.peers.inbound, &writer.peers.outbound)
		return func() {
			writer.boot(t)
			reconnect()
		}
	}},
	// The cut only serves to count what the followers send to the stopped process.
	{"a pause", func(_ *testing.T, writer *host, _ []*host) func() {
		writer.process.signal("STOP")
		reconnect := cut(&writer.peers.inbound)
		return func() {
			reconnect()
			writer.process.signal("CONT")
		}
	}},
	// These two cuts spare the connections that the old writer opens, so it can follow its successor.
	{"a cut of requests to the writer", func(_ *testing.T, writer *host, _ []*host) func() {
		return cut(&writer.peers.inbound)
	}},
	{"a cut of answers from the writer", func(_ *testing.T, writer *host, _ []*host) func() {
		return cut(&writer.peers.outbound)
	}},
	// A relay cannot tell its callers apart, so these two also separate the followers, and all compete for the log.
	{"a cut of all data to the writer", func(_ *testing.T, writer *host, followers []*host) func() {
		return cut(&writer.peers.inbound, &followers[0].peers.outbound, &followers[1].peers.outbound)
	}},
	{"a cut of all data from the writer", func(_ *testing.T, writer *host, followers []*host) func() {
		return cut(&writer.peers.outbound, &followers[0].peers.inbound, &followers[1].peers.inbound)
	}},
}

// writtenRecords returns how many records of the log the current processes of the hosts have written.
func writtenRecords(t *testing.T, hosts ...*host) (records int64) {
	for _, h := range hosts {
		records += h.direct.metric(t, "log_records_total")
	}
	return records
}

// awaitSoleWriter waits until one gateway writes several records while the others write none.
func awaitSoleWriter(t *testing.T, hosts []*host) (writer *host, followers []*host) {
	eventually(t, "only one gateway writes", func() bool {
		index := slices.IndexFunc(hosts, func(h *host) bool { return h.direct.metric(t, "is_writer") == 1 })
		if index < 0 {
			return false
		}
		writer, followers = hosts[index], slices.Concat(hosts[:index], hosts[index+1:])
		foreign, own := writtenRecords(t, followers...), writtenRecords(t, writer)
		eventually(t, "the log grows", func() bool { return writtenRecords(t, hosts...) >= foreign+own+10 })
		return writtenRecords(t, followers...) == foreign
	})
	return writer, followers
}

// forceTakeover keeps the fault until a follower has written and the workload has advanced. It reports whether the
// fault has hit traffic between the writer and a follower. It can miss, because a busy machine also changes writers.
func (f writerFault) forceTakeover(t *testing.T, hosts []*host, advance func(when string)) (hasHit bool) {
	writer, followers := awaitSoleWriter(t, hosts)
	delayed := func() int64 { return writer.peers.inbound.delayed.Load() + writer.peers.outbound.delayed.Load() }
	delayedBefore, began := delayed(), time.Now()
	repair := f.inject(t, writer, followers)
	records := writtenRecords(t, followers...)
	eventually(t, "a follower takes over during "+f.name, func() bool { return writtenRecords(t, followers...) > records })
	t.Logf("%s: a follower has taken over after %v", f.name, time.Since(began).Round(time.Millisecond))
	advance("during " + f.name)
	// The fault outlasts the time limit of pings. In a long run it also outlasts forwarded writes and short leases.
	time.Sleep(scaled(time.Second, 5*time.Second) - time.Since(began))
	repair()
	return delayed() > delayedBefore
}

// injectWriterFaults hits the current writer with each fault once, in random order. The two functions wait for the
// progress of the workload during a fault, and after its repair.
func injectWriterFaults(t *testing.T, hosts []*host, round int, during, after func(when string)) {
	for _, index := range rand.New(rand.NewPCG(*seed, uint64(round))).Perm(len(writerFaults)) {
		fault := writerFaults[index]
		eventually(t, fault.name+" hits", func() bool { return fault.forceTakeover(t, hosts, during) })
		after("after " + fault.name)
	}
}

func TestHistoriesAcrossTakeoversAreLinearizable(t *testing.T) {
	ctx := begin(t)
	c, hosts := startHosts(t)
	checkHistories(ctx, t, c, func(advance func(when string)) {
		for round := range scaled(1, 3) {
			injectWriterFaults(t, hosts, round, advance, advance)
		}
		// The final reads and writes are not retried, so the gateways must have reconnected.
		awaitSoleWriter(t, hosts)
	})
}

// renew sends one renewal after a short delay. The answer has no time left if the lease has expired.
func renew(ctx context.Context, gateway *server, lease int64) (*pb.LeaseKeepAliveResponse, error) {
	time.Sleep(100 * time.Millisecond)
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	stream, err := gateway.LeaseKeepAlive(ctx)
	if err != nil {
		return nil, err
	}
	// Recv returns the reason if Send fails.
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: lease})
	return stream.Recv()
}

// keepShortLease renews a new lease through one gateway until it expires. A fault of that gateway or a slow machine
// may cause that, but never within the time that the last acknowledged renewal has promised.
func keepShortLease(ctx context.Context, t *testing.T, gateway *server, renewals *atomic.Int64) {
	// A reading of the lease clock can be up to a second ahead.
	const ttl, promised = 3, 2 * time.Second
	renewed := time.Now()
	lease, err := gateway.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: ttl})
	if err != nil {
		time.Sleep(20 * time.Millisecond)
		return
	}
	for ctx.Err() == nil {
		began := time.Now()
		answer, err := renew(ctx, gateway, lease.ID)
		if err != nil {
			continue
		}
		if answer.TTL <= 0 {
			if age := time.Since(renewed); age < promised {
				t.Errorf("a lease of %d s has expired %v after a renewal", ttl, age)
			}
			return
		}
		renewed = began
		renewals.Add(1)
	}
}

// tryHeldLock tries to take a lock that its owner never releases.
func tryHeldLock(ctx context.Context, t *testing.T, rival *concurrency.Mutex, refusals *atomic.Int64) {
	time.Sleep(20 * time.Millisecond)
	attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if err := rival.TryLock(attempt); errors.Is(err, concurrency.ErrLocked) {
		refusals.Add(1)
	} else if err == nil {
		t.Error("the held lock has a second owner")
		<-ctx.Done()
	}
}

// abandonLease grants a lease with a key, and renews it once. The channel gets the time until the key is deleted.
func abandonLease(ctx context.Context, client *clientv3.Client, ttl int64) (clientv3.LeaseID, <-chan time.Duration) {
	lease := must(client.Grant(ctx, ttl)).ID
	revision := must(client.Put(ctx, "abandoned", "", clientv3.WithLease(lease))).Header.Revision
	renewed, lifetime := time.Now(), make(chan time.Duration, 1)
	must(client.KeepAliveOnce(ctx, lease))
	go func() {
		if r := <-client.Watch(ctx, "abandoned", clientv3.WithRev(revision+1)); len(r.Events) > 0 {
			lifetime <- time.Since(renewed)
		}
	}()
	return lease, lifetime
}

func TestLocksAndLeasesAcrossTakeovers(t *testing.T) {
	// Several takeovers fit into this time, so the abandoned lease would never end if each of them prolonged it.
	const ttl = 15
	ctx := begin(t)
	c, hosts := startHosts(t)
	client := newClient(t, c.Gateways[0])

	// One lock is held throughout. Its lease is older than the abandoned one, so it would expire first. The test
	// renews it through all gateways, because etcd's client would stay with a silent one.
	owner := must(concurrency.NewSession(client, concurrency.WithTTL(ttl)))
	check(concurrency.NewMutex(owner, "held").Lock(ctx))
	owner.Orphan()
	abandoned, lifetime := abandonLease(ctx, client, ttl)

	load, contested := newWorkers(ctx, t), newLockContest()
	var refusals, renewals atomic.Int64
	for _, url := range c.Gateways {
		gateway, own := dial(t, url, nil), newClient(t, url)
		rival := concurrency.NewMutex(must(concurrency.NewSession(own, concurrency.WithTTL(600))), "held")
		load.repeat(func() { renew(load.ctx, gateway, int64(owner.Lease())) })
		load.repeat(func() { keepShortLease(load.ctx, t, gateway, &renewals) })
		load.repeat(func() { tryHeldLock(load.ctx, t, rival, &refusals) })
		load.repeat(func() { contested.compete(load.ctx, t, own) })
	}

	during := func(when string) {
		awaitMore(t, "the held lock is refused "+when, &refusals, 5)
		awaitMore(t, "leases are renewed "+when, &renewals, 5)
	}
	// A candidate at a stopped gateway blocks the contested lock until the repair.
	after := func(when string) { awaitMore(t, "the lock is handed over "+when, &contested.handovers, 3) }
	rounds := 0
	eventually(t, "the abandoned lease ends while writers keep changing", func() bool {
		injectWriterFaults(t, hosts, rounds, during, after)
		rounds++
		return len(lifetime) > 0
	})

	awaitSoleWriter(t, hosts)
	lived := <-lifetime
	t.Logf("%d rounds of faults; the abandoned lease has ended after %v", rounds, lived.Round(time.Millisecond))
	expect(t, fmt.Sprintf("the lifetime %v is the granted one or longer", lived), lived > (ttl-1)*time.Second, true)
	expect(t, "time left of the abandoned lease", must(client.TimeToLive(ctx, abandoned)).TTL, -1)
	expect(t, "keys of the renewed lease", len(must(client.TimeToLive(ctx, owner.Lease(), clientv3.WithAttachedKeys())).Keys), 1)
	load.stop()
}

// A busy writer keeps pushing records to a follower whose requests it does not get. The follower must not take them
// as proof that its renewals arrive.
func TestLeaseOfFollowerSurvivesCutToBusyWriter(t *testing.T) {
	// The lease is shorter than the 12 s after which a silent connection is closed.
	const ttl = 9
	// Other tests would interrupt the records for long enough that the follower takes over in any case.
	ctx := beginAlone(t)
	_, hosts := startHosts(t)
	load := newWorkers(ctx, t)
	load.repeat(func() {
		hosts[0].direct.Put(load.ctx, &pb.PutRequest{Key: []byte("key")})
		time.Sleep(20 * time.Millisecond)
	})
	writer, followers := awaitSoleWriter(t, hosts)
	follower := followers[0].direct
	lease := must(follower.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: ttl})).ID

	defer cut(&writer.peers.inbound)()
	began := time.Now()
	eventually(t, "the lease outlives its granted time", func() bool {
		answer, err := renew(ctx, follower, lease)
		if err == nil && answer.TTL <= 0 {
			t.Fatalf("the renewed lease has expired within %v of the cut", time.Since(began))
		}
		return err == nil && time.Since(began) > (ttl+1)*time.Second
	})
	expect(t, "the cut has delayed requests", writer.peers.inbound.delayed.Load() > 0, true)
	expect(t, "a follower has taken over", writtenRecords(t, followers...) > 0, true)
}
