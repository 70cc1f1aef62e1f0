// The rows for the calls of etcd's API that operators make: maintenance, users and members.

package main

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcd "go.etcd.io/etcd/client/v3"
)

const password = "password"

var maintenanceRows = []row{
	{name: "etcd/compact", run: func(s *side) {
		db, revision := s.etcd(), s.newRevision()
		must(db.Compact(ctx, revision))
		s.aside(func() {
			_, err := db.Get(ctx, s.anyItem().key, etcd.WithRev(revision-1))
			require(errors.Is(err, rpctypes.ErrCompacted), "a read before the compaction gives %v", err)
		})
	}},
	{name: "etcd/status", run: func(s *side) {
		require(must(s.maintenance().Status(ctx, &etcdserverpb.StatusRequest{})).Leader != 0, "there is no leader")
	}},
	{name: "etcd/alarm", run: func(s *side) {
		require(len(must(s.maintenance().Alarm(ctx, &etcdserverpb.AlarmRequest{})).Alarms) == 0, "there is an alarm")
	}},
	{name: "etcd/member-list", run: func(s *side) {
		requireEqual("the number of members", len(must(s.etcd().MemberList(ctx)).Members), len(s.Endpoints))
	}},
	{name: "etcd/defragment", run: defragments},
	{name: "etcd/hash", run: func(s *side) {
		s.newRevision()
		require(must(s.maintenance().Hash(ctx, &etcdserverpb.HashRequest{})).Hash != 0, "there is no hash")
	}},
	{name: "etcd/hash-kv", run: func(s *side) {
		s.newRevision()
		require(must(s.maintenance().HashKV(ctx, &etcdserverpb.HashKVRequest{})).Hash != 0, "there is no hash")
	}},
	{name: "etcd/snapshot", target: 2, run: savesSnapshot(1_000)},
	{name: "etcd/snapshot/tenfold", target: 2, isLong: true, run: savesSnapshot(10_000)},
	{name: "etcd/move-leader", run: movesLeader},
}

// maintenance calls the first member. The history is compacted before, because only etcd would hash and copy it.
func (s *side) maintenance() etcdserverpb.MaintenanceClient {
	s.once("compaction", func() { s.etcd().compact(etcd.WithCompactPhysical()) })
	return etcdserverpb.NewMaintenanceClient(s.member(0).ActiveConnection())
}

func defragments(s *side) {
	must(s.maintenance().Defragment(ctx, &etcdserverpb.DefragmentRequest{}))
}

// savesSnapshot first adds large values, until the data have so many bytes for each item.
func savesSnapshot(bytesPerItem int) trial {
	const valueBytes = 4 << 10
	return func(s *side) {
		db, dataBytes := s.etcd(), settings.Size*bytesPerItem
		s.once(fmt.Sprint("snapshot of ", dataBytes), func() {
			missing := dataBytes
			for _, row := range must(db.Get(ctx, "", etcd.WithPrefix())).Kvs {
				missing -= len(row.Value)
			}
			inBatches(numbered(s.newName(), max(missing, 0)/valueBytes+1, valueBytes, 0), db.put)
			db.compact(etcd.WithCompactPhysical())
			defragments(s)
		})
		s.newRevision()
		snapshot := must(s.member(0).SnapshotWithVersion(ctx)).Snapshot
		defer snapshot.Close()
		size := int(must(io.Copy(io.Discard, snapshot)))
		// A snapshot consists of whole pages and a checksum.
		require(size > dataBytes && size%512 == sha256.Size, "a snapshot of %d bytes has %d", dataBytes, size)
	}
}

func movesLeader(s *side) {
	var leader *etcd.Client
	var successor uint64
	s.aside(func() {
		// After a write, all members know the leader.
		s.etcd().write()
		for number := range s.Endpoints {
			member := s.member(number)
			must(member.Get(ctx, "other"))
			status := must(member.Status(ctx, s.Endpoints[number]))
			if status.Leader == status.Header.MemberId {
				leader = member
			} else {
				successor = status.Header.MemberId
			}
		}
		require(leader != nil, "no member is the leader")
	})
	must(leader.MoveLeader(ctx, successor))
	s.aside(func() { requireEqual("the leader", must(leader.Status(ctx, leader.Endpoints()[0])).Leader, successor) })
}

var authRows = slices.Concat(
	undoing("etcd/user-add", "etcd/user-delete",
		func(s *side) string { name := s.newName(); must(s.auth().UserAdd(ctx, name, password)); return name },
		func(s *side, name string) { must(s.auth().UserDelete(ctx, name)) }),
	undoing("etcd/role-add", "etcd/role-delete",
		func(s *side) string { name := s.newName(); must(s.auth().RoleAdd(ctx, name)); return name },
		func(s *side, name string) { must(s.auth().RoleDelete(ctx, name)) }),
	undoing("etcd/user-grant-role", "etcd/user-revoke-role",
		func(s *side) string {
			user := s.anyUser()
			must(s.auth().UserGrantRole(ctx, user, "root"))
			return user
		},
		func(s *side, user string) { must(s.auth().UserRevokeRole(ctx, user, "root")) }),
	undoing("etcd/role-grant-permission", "etcd/role-revoke-permission",
		func(s *side) string { role := s.anyUser(); permit(s.auth(), role, "other"); return role },
		func(s *side, role string) { must(s.auth().RoleRevokePermission(ctx, role, "other", "")) }),
	[]row{
		{name: "etcd/user-get", run: func(s *side) {
			requireEqual("the number of roles", len(must(s.auth().UserGet(ctx, s.anyUser())).Roles), 1)
		}},
		{name: "etcd/role-get", run: func(s *side) {
			requireEqual("the number of permissions", len(must(s.auth().RoleGet(ctx, s.anyUser())).Perm), 1)
		}},
		{name: "etcd/user-list", run: func(s *side) {
			requireEqual("the number of users", len(must(s.auth().UserList(ctx)).Users), share(1000)+1)
		}},
		{name: "etcd/role-list", run: func(s *side) {
			requireEqual("the number of roles", len(must(s.auth().RoleList(ctx)).Roles), share(1000)+1)
		}},
		{name: "etcd/user-change-password", run: func(s *side) {
			must(s.auth().UserChangePassword(ctx, "root", password))
		}},
		{name: "etcd/auth-status", run: func(s *side) {
			require(!must(s.auth().AuthStatus(ctx)).Enabled, "a login is needed")
		}},
		{name: "etcd/authenticate", run: func(s *side) {
			s.aside(func() { enableAuth(s) })
			require(must(s.client.Authenticate(ctx, "root", password)).Token != "", "there is no token")
			s.aside(func() { disableAuth(s, true) })
		}},
	},
	undoing("etcd/auth-enable", "etcd/auth-disable", enableAuth, disableAuth))

// auth returns a client of a cluster that has root, and for each 1,000 items a user and a role with the same name.
func (s *side) auth() etcd.Auth {
	add := func(name, password string) {
		must(s.client.UserAddWithOptions(ctx, name, password, &etcd.UserAddOptions{NoPassword: password == ""}))
		must(s.client.RoleAdd(ctx, name))
		permit(s.client, name, name)
		must(s.client.UserGrantRole(ctx, name, name))
	}
	s.once("users", func() {
		add("root", password)
		inParallel(fillCallers, share(1000), func(number int) {
			name := fmt.Sprint("user-", number)
			if add(name, ""); settings.IsAged {
				must(s.client.UserDelete(ctx, name))
				must(s.client.RoleDelete(ctx, name))
				add(name, "")
			}
		})
	})
	return s.client
}

func (s *side) anyUser() string {
	return fmt.Sprint("user-", s.random.IntN(share(1000)))
}

func permit(auth etcd.Auth, role, key string) {
	must(auth.RoleGrantPermission(ctx, role, key, "", etcd.PermissionType(etcd.PermReadWrite)))
}

func enableAuth(s *side) bool {
	must(s.auth().AuthEnable(ctx))
	return true
}

func disableAuth(s *side, _ bool) {
	var root *etcd.Client
	s.aside(func() {
		login := etcd.Config{Endpoints: s.Endpoints[:1], TLS: s.tls(program), Username: "root", Password: password}
		root = must(etcd.New(login))
		require(must(root.AuthStatus(ctx)).Enabled, "no login is needed")
	})
	must(root.AuthDisable(ctx))
	s.aside(func() { root.Close() })
}

// The added member is a learner that never starts, so its promotion is refused.
var memberRows = slices.Concat(
	undoing("etcd/member-add", "etcd/member-remove", addLearner, removeMember),
	[]row{
		{name: "etcd/member-update", run: withLearner(func(s *side, id uint64) {
			must(s.member(0).MemberUpdate(ctx, id, s.newPeerURLs()))
		})},
		{name: "etcd/member-promote/refused", run: withLearner(func(s *side, id uint64) {
			_, err := s.member(0).MemberPromote(ctx, id)
			require(errors.Is(err, rpctypes.ErrMemberLearnerNotReady), "the promotion gives %v", err)
		})},
	})

// newPeerURLs returns an address of this program, which refuses the members' requests. It must be a new one, because
// etcd derives a member's id from its address and the present second.
func (s *side) newPeerURLs() (urls []string) {
	s.aside(func() { urls = []string{httptest.NewServer(http.NotFoundHandler()).URL} })
	return urls
}

func addLearner(s *side) uint64 {
	// etcd refuses changes until its members have been connected for five seconds.
	s.once("connected members", func() { time.Sleep(time.Until(started.Add(6 * time.Second))) })
	response := must(s.member(0).MemberAddAsLearner(ctx, s.newPeerURLs()))
	requireEqual("the number of members", len(response.Members), len(s.Endpoints)+1)
	return response.Member.ID
}

func removeMember(s *side, id uint64) {
	requireEqual("the number of members", len(must(s.member(0).MemberRemove(ctx, id)).Members), len(s.Endpoints))
}

func withLearner(call func(s *side, id uint64)) trial {
	return func(s *side) {
		var id uint64
		s.aside(func() { id = addLearner(s) })
		call(s, id)
		s.aside(func() { removeMember(s, id) })
	}
}
