package etcd

import (
	"context"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	elections "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	locks "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func awaitKeys(ctx context.Context, t *testing.T, s *server, count int64) {
	t.Helper()
	eventually(t, fmt.Sprint("there are ", count, " keys"), func() bool { return must(s.list(ctx, 0)).Count == count })
}

// later runs a call that waits, and returns a function that waits for its result.
func later[R any](call func() (R, error)) func() (R, error) {
	var result R
	var err error
	done := make(chan struct{})
	go func() {
		result, err = call()
		close(done)
	}()
	return func() (R, error) {
		<-done
		return result, err
	}
}

// contend uses the services Lock and Election through two servers of one etcd, and returns all answers.
func contend(ctx context.Context, t *testing.T, a, b *server) (answers []proto.Message) {
	note := func(response proto.Message, err error) {
		if err != nil {
			response = status.Convert(err).Proto()
		}
		answers = append(answers, response)
	}
	for _, id := range []int64{10, -11, 12, 13} {
		must(a.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: 1000}))
	}
	name, lockA, lockB := []byte("name"), locks.NewLockClient(a.conn), locks.NewLockClient(b.conn)
	wait := func(ctx context.Context, lease int64) func() (*locks.LockResponse, error) {
		return later(func() (*locks.LockResponse, error) {
			return lockB.Lock(ctx, &locks.LockRequest{Name: name, Lease: lease})
		})
	}
	first := must(lockA.Lock(ctx, &locks.LockRequest{Name: name, Lease: 10}))
	note(first, nil)
	impatient, giveUp := context.WithCancel(ctx)
	wait(impatient, 12)
	awaitKeys(ctx, t, a, 2)
	giveUp()
	awaitKeys(ctx, t, a, 1)
	expired := wait(ctx, 13)
	awaitKeys(ctx, t, a, 2)
	second := wait(ctx, -11)
	awaitKeys(ctx, t, a, 3)
	must(a.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 13}))
	note(lockA.Unlock(ctx, &locks.UnlockRequest{Key: first.Key}))
	note(expired())
	note(second())
	must(a.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: -11}))

	electA, electB := elections.NewElectionClient(a.conn), elections.NewElectionClient(b.conn)
	note(electA.Leader(ctx, &elections.LeaderRequest{Name: name}))
	note(electA.Resign(ctx, &elections.ResignRequest{}))
	won := must(electA.Campaign(ctx, &elections.CampaignRequest{Name: name, Lease: 10, Value: []byte("one")}))
	note(won, nil)
	observer := must(electB.Observe(ctx, &elections.LeaderRequest{Name: name}))
	note(observer.Recv())
	next := later(func() (*elections.CampaignResponse, error) {
		return electB.Campaign(ctx, &elections.CampaignRequest{Name: name, Lease: 12, Value: []byte("three")})
	})
	awaitKeys(ctx, t, a, 2)
	note(electA.Proclaim(ctx, &elections.ProclaimRequest{Leader: won.Leader, Value: []byte("two")}))
	note(observer.Recv())
	note(electB.Leader(ctx, &elections.LeaderRequest{Name: name}))
	note(electA.Resign(ctx, &elections.ResignRequest{Leader: won.Leader}))
	// etcd's header has the revision of the candidate's key, and the gateway's that of its victory.
	note(must(next()).Leader, nil)
	note(observer.Recv())
	note(electA.Proclaim(ctx, &elections.ProclaimRequest{Leader: won.Leader, Value: []byte("four")}))
	// A repeated call succeeds at once and keeps the value. Only on the gateway does it take a revision.
	note(&locks.LockResponse{Key: must(lockA.Lock(ctx, &locks.LockRequest{Name: name, Lease: 12})).Key}, nil)
	expect(t, "the value", string(must(a.list(ctx, 0)).Kvs[0].Value), "three")
	return answers
}

func TestLockAndElectionServicesGiveEtcdsAnswers(t *testing.T) {
	ctx := begin(t)
	c := newComparison(ctx, t, 0)
	want := contend(ctx, t, c.etcd, c.etcd)
	for step, got := range contend(ctx, t, c.gateways[0], c.gateways[1]) {
		c.requireEqual(step, got, want[step])
	}
}

func TestLockServiceExcludesTheGoMutex(t *testing.T) {
	ctx := begin(t)
	gateway := sharedCluster().startGateway(t, newPrefix(t))
	service := locks.NewLockClient(gateway.conn)
	held := must(service.Lock(ctx, &locks.LockRequest{Name: []byte("name")}))
	mutex := concurrency.NewMutex(must(concurrency.NewSession(newClient(t, gateway.url))), "name")
	expect(t, "a second owner", mutex.TryLock(ctx), concurrency.ErrLocked)
	must(service.Unlock(ctx, &locks.UnlockRequest{Key: held.Key}))
	check(mutex.TryLock(ctx))
}

func lockWith(ctx context.Context, s *server, lease int64) func() (*locks.LockResponse, error) {
	return later(func() (*locks.LockResponse, error) {
		return locks.NewLockClient(s.conn).Lock(ctx, &locks.LockRequest{Name: []byte("name"), Lease: lease})
	})
}

// heldLock starts a cluster with two or more gateways and the leases 1 to 3, of which the first has the lock.
func heldLock(ctx context.Context, t *testing.T, flags ...string) (c *cluster, a, b *server) {
	c = startCluster(t, flags...)
	a, b = dial(t, c.Gateways[0], nil), dial(t, c.Gateways[1], nil)
	for id := range int64(3) {
		must(a.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id + 1, TTL: 1000}))
	}
	must(lockWith(ctx, a, 1)())
	return c, a, b
}

func revokeOwner(ctx context.Context, t *testing.T, s *server) {
	eventually(t, "the owner's lease is revoked", func() bool {
		_, err := s.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 1})
		return status.Code(err) != codes.Unavailable
	})
}

func TestLateWithdrawalTakesNoLockAway(t *testing.T) {
	ctx := begin(t)
	c, a, b := heldLock(ctx, t, "--nodes=3", "--etcd")
	impatient, giveUp := context.WithCancel(ctx)
	defer giveUp()
	for lease := int64(2); lease <= 3; lease++ {
		lockWith(impatient, b, lease)
		awaitKeys(ctx, t, b, lease)
	}
	c.run(t, "playground", "pause", "node-2")
	giveUp()
	// Either gateway may be the writer. A write that goes to a paused one times out.
	revokeOwner(ctx, t, a)
	must(lockWith(ctx, a, 2)())
	c.run(t, "playground", "resume", "node-2")
	eventually(t, "a key is withdrawn", func() bool { return must(a.list(ctx, 0)).Count < 2 })
	b.put(ctx, "the withdrawals came before this write", "", 0)
	expect(t, "the owner", must(a.list(ctx, 0)).Kvs[0].Lease, 2)
}

func TestWaitersForALockOutlastAnOutage(t *testing.T) {
	ctx := begin(t)
	c, a, _ := heldLock(ctx, t, "--stores=1", "--etcd=2")
	impatient, giveUp := context.WithCancel(ctx)
	defer giveUp()
	lockWith(impatient, a, 2)
	awaitKeys(ctx, t, a, 2)
	patient := lockWith(clientv3.WithRequireLeader(ctx), a, 3)
	awaitKeys(ctx, t, a, 3)
	c.run(t, "playground", "kill", "store-1")
	giveUp()
	// The outage outlasts the time limits of a write and of a request to the cluster.
	time.Sleep(11 * time.Second)
	c.run(t, "playground", "start", "store-1")
	revokeOwner(ctx, t, a)
	expect(t, "the error", errorOf(patient()), nil)
}

func TestLocksThatAreGivenUpEarlyLeaveNoKey(t *testing.T) {
	ctx := begin(t)
	_, a, _ := heldLock(ctx, t, "--nodes=3", "--etcd")
	for id := int64(10); id < 60; id++ {
		must(a.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: 1000}))
		brief, cancel := context.WithTimeout(ctx, time.Duration(id)*100*time.Microsecond)
		lockWith(brief, a, id)()
		cancel()
	}
	awaitKeys(ctx, t, a, 1)
}

func TestProclaimKeepsTheLease(t *testing.T) {
	ctx := begin(t)
	gateway := sharedCluster().startGateway(t, newPrefix(t))
	service := elections.NewElectionClient(gateway.conn)
	won := must(service.Campaign(ctx, &elections.CampaignRequest{Name: []byte("name")})).Leader
	must(service.Proclaim(ctx, &elections.ProclaimRequest{Leader: &elections.LeaderKey{Key: won.Key, Rev: won.Rev}}))
	expect(t, "the lease", must(gateway.list(ctx, 0)).Kvs[0].Lease, won.Lease)
}
