// The rows for leases, locks and elections of etcd's API.

package main

import (
	"context"
	"slices"

	etcd "go.etcd.io/etcd/client/v3"
	election "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lock "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
)

// No lease expires during a run.
const leaseSeconds = 3600

var leaseRows = slices.Concat(
	undoing("etcd/lease-grant", "etcd/lease-revoke",
		func(s *side) etcd.LeaseID { s.leases(); return s.etcd().grant() },
		func(s *side, lease etcd.LeaseID) { must(s.client.Revoke(ctx, lease)) }),
	[]row{
		{name: "etcd/lease-keep-alive", run: func(s *side) {
			requireEqual("the time to live", must(s.client.KeepAliveOnce(ctx, s.anyLease())).TTL, leaseSeconds)
		}},
		{name: "etcd/lease-time-to-live", run: func(s *side) {
			requireEqual("the granted time", must(s.client.TimeToLive(ctx, s.anyLease())).GrantedTTL, leaseSeconds)
		}},
		{name: "etcd/lease-leases", run: func(s *side) {
			count := len(s.leases())
			requireEqual("the number of leases", len(must(s.client.Leases(ctx)).Leases), count)
		}},
		{name: "etcd/lease-time-to-live/many-keys", run: func(s *side) {
			lease := s.leaseWithKeys()
			keys := must(s.client.TimeToLive(ctx, lease, etcd.WithAttachedKeys())).Keys
			requireEqual("the number of keys", len(keys), share(100))
			s.aside(func() { must(s.client.Revoke(ctx, lease)) })
		}},
		{name: "etcd/lease-revoke/many-keys", run: func(s *side) {
			must(s.client.Revoke(ctx, s.leaseWithKeys()))
			s.aside(func() { requirePairs(s.etcd().scan(query{start: "leased/", end: "leased0"})(), nil) })
		}},
		{name: "etcd/put/with-a-lease", run: func(s *side) {
			key, lease := s.newName(), s.anyLease()
			must(s.client.Put(ctx, key, s.anyItem().value, etcd.WithLease(lease)))
			s.aside(func() { requireEqual("the lease", must(s.client.Get(ctx, key)).Kvs[0].Lease, int64(lease)) })
		}},
	})

var lockRows = slices.Concat(
	undoing("etcd/lock", "etcd/unlock",
		func(s *side) []byte {
			request := &lock.LockRequest{Name: []byte(s.newName()), Lease: int64(s.anyLease())}
			return must(s.locks().Lock(ctx, request)).Key
		},
		func(s *side, key []byte) {
			must(s.locks().Unlock(ctx, &lock.UnlockRequest{Key: key}))
			s.aside(func() { requirePairs(s.etcd().get([]string{string(key)})(), nil) })
		}),
	undoing("etcd/campaign", "etcd/resign", campaign, func(s *side, leader *election.LeaderKey) {
		must(s.elections().Resign(ctx, &election.ResignRequest{Leader: leader}))
		s.aside(func() { requirePairs(s.etcd().get([]string{string(leader.Key)})(), nil) })
	}),
	[]row{
		{name: "etcd/proclaim", run: asLeader("second", func(s *side, leader *election.LeaderKey) (value []byte) {
			must(s.elections().Proclaim(ctx, &election.ProclaimRequest{Leader: leader, Value: []byte("second")}))
			s.aside(func() { value = leaderValue(s, leader) })
			return value
		})},
		{name: "etcd/leader", run: asLeader("first", leaderValue)},
		{name: "etcd/observe", run: asLeader("first", func(s *side, leader *election.LeaderKey) []byte {
			observing, cancel := context.WithCancel(ctx)
			defer cancel()
			stream := must(s.elections().Observe(observing, &election.LeaderRequest{Name: leader.Name}))
			return must(stream.Recv()).Kv.Value
		})},
	})

func (db etcdStore) grant() etcd.LeaseID {
	return must(db.Grant(ctx, leaseSeconds)).ID
}

// leases returns one for each 100 items.
func (s *side) leases() []etcd.LeaseID {
	db := s.etcd()
	return s.fixture("leases", func() []etcd.LeaseID {
		leases := make([]etcd.LeaseID, share(100))
		inParallel(manyCallers, len(leases), func(number int) {
			if settings.IsAged {
				must(db.Revoke(ctx, db.grant()))
			}
			leases[number] = db.grant()
		})
		return leases
	})
}

func (s *side) anyLease() etcd.LeaseID {
	return s.leases()[s.random.IntN(share(100))]
}

// leaseWithKeys returns a new lease with one key for each 100 items.
func (s *side) leaseWithKeys() (lease etcd.LeaseID) {
	db := s.etcd()
	s.aside(func() {
		lease = db.grant()
		inBatches(numbered("leased/"+s.newName(), share(100), itemBytes, 0), func(batch []pair) {
			db.do(mapped(batch, func(p pair) etcd.Op { return etcd.OpPut(p.key, p.value, etcd.WithLease(lease)) }))
		})
	})
	return lease
}

func (s *side) locks() lock.LockClient {
	return lock.NewLockClient(s.client.ActiveConnection())
}

func (s *side) elections() election.ElectionClient {
	return election.NewElectionClient(s.client.ActiveConnection())
}

func campaign(s *side) *election.LeaderKey {
	request := &election.CampaignRequest{Name: []byte(s.newName()), Lease: int64(s.anyLease()), Value: []byte("first")}
	return must(s.elections().Campaign(ctx, request)).Leader
}

// asLeader makes a call in a new election. The call returns the leader's value.
func asLeader(expected string, call func(s *side, leader *election.LeaderKey) []byte) trial {
	return func(s *side) {
		var leader *election.LeaderKey
		s.aside(func() { leader = campaign(s) })
		requireEqual("the leader's value", string(call(s, leader)), expected)
	}
}

func leaderValue(s *side, leader *election.LeaderKey) []byte {
	return must(s.elections().Leader(ctx, &election.LeaderRequest{Name: leader.Name})).Kv.Value
}
