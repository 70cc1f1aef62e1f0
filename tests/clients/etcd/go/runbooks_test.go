package etcd

// These tests follow etcd's runbooks for its operators, with nodes in the place of etcd.

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
)

// awaitKey waits for the first answer of a member, and returns the value in it.
func (s *server) awaitKey(ctx context.Context, t *testing.T, key string) (value string) {
	t.Helper()
	eventually(t, s.url+" answers", func() bool {
		found, err := s.Range(ctx, &pb.RangeRequest{Key: []byte(key)})
		if err == nil && len(found.Kvs) == 1 {
			value = string(found.Kvs[0].Value)
		}
		return err == nil
	})
	return value
}

func (s *server) awaitWrite(ctx context.Context, t *testing.T) {
	t.Helper()
	eventually(t, s.url+" takes a write", func() bool {
		return errorOf(s.Put(ctx, &pb.PutRequest{Key: []byte("written")})) == nil
	})
}

func (s *server) members(ctx context.Context) []*pb.Member {
	return must(s.MemberList(ctx, &pb.MemberListRequest{})).Members
}

func (s *server) id(ctx context.Context) uint64 {
	return must(s.Status(ctx, &pb.StatusRequest{})).Header.MemberId
}

// expectMembers waits until a server lists exactly these members.
func expectMembers(ctx context.Context, t *testing.T, s *server, members []*member) {
	t.Helper()
	var want []string
	for _, m := range members {
		want = append(want, m.entry())
	}
	eventually(t, fmt.Sprint("the members are ", want), func() bool {
		var got []string
		for _, m := range s.members(ctx) {
			got = append(got, m.Name+"="+strings.Join(m.PeerURLs, ","))
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}

// newcomer returns a member whose flags name the cluster of the others.
func newcomer(others []*member) *member {
	m := newMember(others[0].t)
	m.name = fmt.Sprint("m", len(others))
	m.initialCluster = append(slices.Clone(others[len(others)-1].initialCluster), m.entry())
	return m
}

func (s *server) add(ctx context.Context, m *member) {
	eventually(m.t, m.name+" is added", func() bool {
		return errorOf(s.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{m.peerURL}})) == nil
	})
}

// stopEtcd lets members commit their databases before they end.
func stopEtcd(members ...*member) {
	for _, m := range members {
		m.process.signal("TERM")
		m.awaitLog("closed etcd server")
		m.process.kill()
	}
}

func TestChangingTheBinaryMovesEtcdsDataIn(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 3)
	old := startAll(members, etcdBin)
	eventually(t, "the first member knows that the others have started", func() bool {
		return !slices.ContainsFunc(old[0].members(ctx), func(m *pb.Member) bool { return m.Name == "" })
	})
	// The first member lacks the last write, and kubeadm gives it a list of its own.
	stopEtcd(members[0])
	members[0].initialCluster = []string{members[0].entry()}
	old[1].awaitWrite(ctx, t)
	old[1].put(ctx, "last", "write", 0)
	stopEtcd(members[1:]...)

	var nodes []*server
	for _, m := range members {
		nodes = append(nodes, m.spawn(flotillaBin, "--initial-cluster-state=existing"))
	}
	for number, node := range nodes {
		expect(t, "the first answer", node.awaitKey(ctx, t, "last"), "write")
		must(os.Stat(filepath.Join(members[number].dir, "member.etcd/snap/db")))
		must(os.ReadDir(filepath.Join(members[number].dir, "member/wal")))
	}
	nodes[0].kill()
	members[0].spawn(etcdBin)
	members[0].awaitLog("failed to open database")
	members[0].process.kill()
	nodes[1].put(ctx, "last", "changed", 0)
	expect(t, "after a restart", members[0].spawn(flotillaBin).awaitKey(ctx, t, "last"), "changed")
}

// lateCommits leaves the changes of a member that is killed only in its log.
const lateCommits = "--backend-batch-interval=1h"

func TestAFounderWhoseDatabaseLacksTheOthersMovesInWithThem(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 3)
	stale := members[0]
	stale.spawn(etcdBin, lateCommits)
	others := startAll(members[1:], etcdBin)
	stale.awaitLog("published local member")
	stale.process.kill()
	stale.initialCluster = []string{stale.entry()}
	others[0].awaitWrite(ctx, t)
	others[0].put(ctx, "last", "write", 0)
	stopEtcd(members[1:]...)

	node := stale.spawn(flotillaBin)
	members[1].spawn(flotillaBin)
	members[2].spawn(flotillaBin)
	expect(t, "the first answer", node.awaitKey(ctx, t, "last"), "write")
}

func TestAMemberWhoseDatabaseLacksTheAddedVotersMovesInWithThem(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 1)
	stale := members[0]
	first := stale.start(etcdBin, lateCommits, "--strict-reconfig-check=false")
	var last *server
	for len(members) < 3 {
		m := newcomer(members)
		first.add(ctx, m)
		last = m.start(etcdBin, "--initial-cluster-state=existing")
		members = append(members, m)
	}
	stale.process.kill()
	last.awaitWrite(ctx, t)
	last.put(ctx, "last", "write", 0)
	stopEtcd(members[1:]...)

	expectMove(ctx, t, members)
}

func TestAMemberThatHasMissedARemovalIsRefused(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 3)
	old := startAll(members, etcdBin, "--strict-reconfig-check=false")
	removal := &pb.MemberRemoveRequest{ID: old[2].id(ctx)}
	stopEtcd(members[2])
	old[0].awaitWrite(ctx, t)
	must(old[0].MemberRemove(ctx, removal))
	old[0].put(ctx, "last", "write", 0)
	old[1].awaitKey(ctx, t, "last")
	stopEtcd(members[:2]...)

	members[2].spawn(flotillaBin)
	expectMove(ctx, t, members[:2])
	members[2].awaitLog("list different members")
}

func TestALoneMemberWithAVoterThatNeverRanMovesInByForce(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 1)
	lone := members[0]
	old := lone.start(etcdBin)
	old.put(ctx, "last", "write", 0)
	old.add(ctx, newcomer(members))
	stopEtcd(lone)

	lone.spawn(flotillaBin)
	lone.awaitLog("use --force-new-cluster")
	expect(t, "the first answer", lone.spawn(flotillaBin, "--force-new-cluster").awaitKey(ctx, t, "last"), "write")
}

func TestValuesOfARaisedLimitMoveInAndBack(t *testing.T) {
	ctx := beginAlone(t)
	const raised = "--max-request-bytes=12582912"
	large := func(seed byte) string {
		value := make([]byte, 10<<20)
		must(rand.NewChaCha8([32]byte{seed}).Read(value))
		return string(value)
	}
	m := newMember(t)
	m.start(etcdBin, raised).put(ctx, "adopted", large(1), 0)
	stopEtcd(m)

	node := m.start(flotillaBin, raised)
	expect(t, "the adopted value is whole", node.awaitKey(ctx, t, "adopted") == large(1), true)
	replaced := must(node.Put(ctx, &pb.PutRequest{Key: []byte("adopted"), Value: []byte(large(2)), PrevKv: true}))
	expect(t, "the previous value is whole", string(replaced.PrevKv.Value) == large(1), true)
	node.kill()
	node = m.start(flotillaBin, raised)
	expect(t, "the written value is whole", node.awaitKey(ctx, t, "adopted") == large(2), true)

	back := newMember(t)
	back.restore(node.saveSnapshotAs(ctx, t))
	expect(t, "the value in etcd is whole", back.start(etcdBin).awaitKey(ctx, t, "adopted") == large(2), true)
}

func TestMembersOfDifferentClustersLeaveTheirDataToEtcd(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 3)
	for _, old := range startAll(members, etcdBin) {
		old.kill()
	}
	foreign := members[2]
	check(os.RemoveAll(foreign.dir))
	foreign.initialCluster = []string{foreign.entry()}
	foreign.start(etcdBin).put(ctx, "foreign", "", 0)
	stopEtcd(foreign)

	foreign.start(flotillaBin)
	members[0].spawn(flotillaBin)
	members[1].spawn(flotillaBin)
	eventually(t, "a member refuses", func() bool {
		return members[0].hasPrinted("different clusters") || members[1].hasPrinted("different clusters")
	})
	for _, m := range members {
		m.process.kill()
	}
	startAll(members[:2], etcdBin)
}

func TestADamagedValueAtOneMemberIsRefused(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 3)
	old := startAll(members, etcdBin)
	old[0].put(ctx, "balance", "amount=1000000", 0)
	for _, s := range old {
		s.awaitKey(ctx, t, "balance")
	}
	stopEtcd(members...)
	database := filepath.Join(members[0].dir, "member/snap/db")
	damaged := bytes.ReplaceAll(must(os.ReadFile(database)), []byte("amount=1"), []byte("amount=0"))
	check(os.WriteFile(database, damaged, 0o600))

	for _, m := range members {
		m.spawn(flotillaBin)
	}
	eventually(t, "a member refuses", func() bool {
		return slices.ContainsFunc(members, func(m *member) bool { return m.hasPrinted("different keys") })
	})
}

func TestAMemberThatEtcdCallsCorruptIsRefusedUntilTheAlarmEnds(t *testing.T) {
	ctx, m := begin(t), newMember(t)
	old := m.start(etcdBin)
	old.put(ctx, "last", "write", 0)
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: old.id(ctx), Alarm: pb.AlarmType_CORRUPT}
	must(old.Alarm(ctx, alarm))
	for _, flag := range []string{"--check", "--without-users"} {
		_, err := sharedCluster().try("etcd", "import", "--prefix", newPrefix(t), "--from", old.url, flag)
		expectFailure(t, err, "CORRUPT for this member")
	}
	stopEtcd(m)
	m.spawn(flotillaBin)
	m.awaitLog("etcdctl alarm disarm")

	old, alarm.Action = m.spawn(etcdBin), pb.AlarmRequest_DEACTIVATE
	eventually(t, "the alarm has ended", func() bool { return errorOf(old.Alarm(ctx, alarm)) == nil })
	stopEtcd(m)
	expectMove(ctx, t, []*member{m})
}

func TestALearnerDoesNotHideAWriteThatOnlyALogHas(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 1)
	voter := members[0]
	learner := newcomer(members)
	must(voter.start(etcdBin).MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{learner.peerURL}, IsLearner: true}))
	learner.spawn(etcdBin, "--initial-cluster-state=existing")
	// Until then, etcd has no handler for the signal that stops it.
	learner.awaitLog("notifying init daemon")
	stopEtcd(learner, voter)
	voter.start(etcdBin, lateCommits).put(ctx, "acknowledged", "", 0)
	voter.process.kill()

	learner.spawn(flotillaBin)
	voter.spawn(flotillaBin)
	eventually(t, "a member refuses", func() bool {
		return voter.hasPrinted("start etcd once more") || learner.hasPrinted("start etcd once more")
	})
}

func TestARemovedMemberOfEtcdFoundsNoCluster(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 1)
	// With this limit, its database has each change at once.
	first := members[0].start(etcdBin, "--backend-batch-limit=1")
	id := first.members(ctx)[0].ID
	added := newcomer(members)
	first.add(ctx, added)
	second := added.start(etcdBin, "--initial-cluster-state=existing")
	eventually(t, "the first member is removed", func() bool {
		_, err := second.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: id})
		return err == nil || len(second.members(ctx)) == 1
	})
	members[0].awaitLog(`"removed member"`)
	members[0].process.kill()

	members[0].spawn(flotillaBin)
	members[0].awaitLog("the member was removed")
}

func TestAnEmptyMemberThatTheMoveNeedsSaysSo(t *testing.T) {
	begin(t)
	members := newMembers(t, 2)
	startAll(members, etcdBin)
	stopEtcd(members...)
	check(os.RemoveAll(members[0].dir))

	members[1].spawn(flotillaBin)
	members[0].spawn(flotillaBin, "--initial-cluster-state=existing")
	members[1].awaitLog("the member has data of etcd")
	members[0].awaitLog("--initial-cluster-state new")
	members[0].process.kill()
	members[0].start(flotillaBin, "--initial-cluster-state=new")
}

func TestThreeMembersThatWereRestoredMoveIn(t *testing.T) {
	ctx := begin(t)
	source := newMember(t).start(etcdBin)
	source.put(ctx, "last", "write", 0)
	snapshot := source.saveSnapshotAs(ctx, t)
	members := newMembers(t, 3)
	for _, m := range members {
		m.restore(snapshot)
	}
	expectMove(ctx, t, members)
}

func TestARestoreByEtcdsManualOutlastsAKill(t *testing.T) {
	ctx := beginAlone(t)
	source := newMember(t).start(flotillaBin, cheapHashes)
	fill(ctx, source, 100)
	fillBulk(ctx, source, 20)
	source.requireLogin(ctx)
	snapshot := source.saveSnapshot(ctx, t)

	m := newMember(t)
	m.restore(snapshot)
	m.spawn(flotillaBin)
	m.awaitLog("importing the data of etcd")
	m.process.kill()
	restored := m.start(flotillaBin)
	want := must(source.list(source.logIn(ctx, "root"), 0))
	expectKeys(t, must(restored.list(restored.logIn(ctx, "root"), 0)), want)
	expectRefusal(t, "no login", errorOf(restored.list(ctx, 0)), codes.InvalidArgument, "user name is empty")

	// Some runbooks replace only the directory `member`.
	restored.put(restored.logIn(ctx, "root"), "after the snapshot", "", 0)
	restored.kill()
	dir := m.dir
	m.dir = filepath.Join(t.TempDir(), "restored")
	m.restore(snapshot)
	check(os.RemoveAll(filepath.Join(dir, "member")))
	check(os.Rename(filepath.Join(m.dir, "member"), filepath.Join(dir, "member")))
	m.dir = dir
	restored = m.start(flotillaBin)
	expectKeys(t, must(restored.list(restored.logIn(ctx, "root"), 0)), want)
}

func TestFiveMembersThatWereAddedSurviveTheLossOfTwo(t *testing.T) {
	ctx := beginAlone(t)
	members := newMembers(t, 1)
	nodes := startAll(members, flotillaBin, "--initial-cluster-token=production")
	fillBulk(ctx, nodes[0], 5)
	nodes[0].put(ctx, "kept", "yes", 0)

	stray := newcomer(members)
	stray.spawn(flotillaBin, "--initial-cluster-state=existing")
	stray.awaitLog("etcdctl member add")
	stray.process.kill()
	for len(members) < 5 {
		m := newcomer(members)
		nodes[0].add(ctx, m)
		if len(members) == 1 {
			m.spawn(flotillaBin, "--initial-cluster-state=existing", "--initial-cluster-token=staging")
			m.awaitLog("another --initial-cluster-token")
			m.process.kill()
		}
		node := m.spawn(flotillaBin, "--initial-cluster-state=existing")
		// This is how etcdctl asks for the health of a member.
		node.awaitKey(ctx, t, "health")
		members = append(members, m)
		nodes = append(nodes, node)
	}
	nodes[0].kill()
	nodes[1].kill()
	nodes[4].awaitWrite(ctx, t)
	expect(t, "the data", nodes[4].awaitKey(ctx, t, "kept"), "yes")
}

// awaitNoLeader outlasts the lease under which a survivor may still read.
func (s *server) awaitNoLeader(t *testing.T) {
	eventually(t, s.url+" has no leader", func() bool { return s.sample(t, "etcd_server_has_leader") == 0 })
}

func TestASurvivorSavesASnapshotOfAllRegions(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 3)
	nodes := startAll(members, flotillaBin, cheapHashes)
	survivor := nodes[0]
	for _, boundary := range []string{"etcd/k/key/00050", "etcd/l/"} {
		(&cluster{Endpoints: []string{members[0].peerURL}}).run(t, "region", "split", "--txn", boundary)
	}
	// With one member gone, all writes reach the survivor.
	nodes[2].kill()
	survivor.awaitWrite(ctx, t)
	fill(ctx, survivor, 100)
	fillBulk(ctx, survivor, 2)
	survivor.awaitApplied(ctx, t)
	survivor.requireLogin(ctx)
	asRoot := survivor.logIn(ctx, "root")
	asApp := survivor.logIn(ctx, "app")
	survivor.put(asRoot, "key/00001", "the last write", 0)
	want := must(survivor.list(asRoot, 0))
	nodes[1].kill()
	survivor.awaitNoLeader(t)

	_, err := must(survivor.Snapshot(asApp, &pb.SnapshotRequest{})).Recv()
	expectRefusal(t, "the snapshot of a user", err, codes.PermissionDenied, "permission denied")
	back := newMember(t)
	back.restore(survivor.saveSnapshotAs(asRoot, t))
	restored := back.start(etcdBin)
	atRestored := restored.logIn(ctx, "root")
	expectKeys(t, must(restored.list(atRestored, 0)), want)
	expect(t, "leases", len(restored.leases(atRestored)), 2)
}

func TestASurvivorWithoutACopySaysSo(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 1)
	first := startAll(members, flotillaBin)[0]
	(&cluster{Endpoints: []string{members[0].peerURL}}).run(t, "config", "set", "max_replicas=1", "region_schedule_limit=0")
	first.put(ctx, "only at the first member", "", 0)
	added := newcomer(members)
	first.add(ctx, added)
	survivor := added.start(flotillaBin, "--initial-cluster-state=existing")
	first.kill()
	survivor.awaitNoLeader(t)

	_, err := must(survivor.Snapshot(ctx, &pb.SnapshotRequest{})).Recv()
	expectRefusal(t, "a snapshot", err, codes.FailedPrecondition, "lacks a replica")
}

func TestASurvivorIsForcedToBeANewCluster(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 3)
	nodes := startAll(members, flotillaBin)
	// With one member gone, the write reaches the survivor.
	nodes[2].kill()
	nodes[0].awaitWrite(ctx, t)
	nodes[0].put(ctx, "kept", "yes", 0)
	nodes[1].kill()
	nodes[0].kill()

	survivor := members[0].spawn(flotillaBin, "--force-new-cluster")
	expect(t, "the data", survivor.awaitKey(ctx, t, "kept"), "yes")
	eventually(t, "the lost members are gone", func() bool { return len(survivor.members(ctx)) == 1 })
	members[0].initialCluster = []string{members[0].entry()}
	added := newcomer(members[:1])
	survivor.add(ctx, added)
	added.start(flotillaBin, "--initial-cluster-state=existing").awaitWrite(ctx, t)
}

// awaitAppliedLogs waits until that many peers of a key's region have applied their whole logs.
func (c *cluster) awaitAppliedLogs(t *testing.T, key string, peers int) {
	t.Helper()
	eventually(t, "the peers have applied their logs", func() bool {
		var region struct {
			Peers []struct {
				Last    string `json:"last_index"`
				Applied string `json:"applied_index"`
			} `json:"on_stores"`
		}
		check(json.Unmarshal([]byte(c.run(t, "region", "of-key", "--txn", key, "--output=json")), &region))
		applied := 0
		for _, peer := range region.Peers {
			if peer.Last != "" && peer.Applied == peer.Last {
				applied++
			}
		}
		return applied == peers
	})
}

func TestASurvivorWhoseRegionsDoNotFitIsNotForced(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 3)
	nodes := startAll(members, flotillaBin)
	nodes[2].kill()
	nodes[0].awaitWrite(ctx, t)
	fill(ctx, nodes[0], 100)
	c := &cluster{Endpoints: []string{members[0].peerURL}}
	rows := func() int {
		return strings.Count(c.run(t, "--txn", "scan", "--prefix", "etcd/k/", "--output=jsonl"), "\n")
	}
	// A key that is only in the log would outlast the deletion of the rows.
	keys := len(must(nodes[0].list(ctx, 0)).Kvs)
	eventually(t, "each key has its row", func() bool { return rows() == keys })
	// Keys vanish while no gateway runs that would repair that.
	for _, m := range members[:2] {
		m.process.kill()
		m.variables = []string{"FLOTILLA_SERVE_ETCD=false"}
		m.spawn(flotillaBin)
	}
	eventually(t, "the keys are deleted", func() bool {
		return errorOf(c.try("--txn", "del-range", "--prefix", "etcd/k/", "--yes")) == nil
	})
	// The scan resolves the locks that the deletion may have left.
	expect(t, "the rows that are left", rows(), 0)
	c.awaitAppliedLogs(t, "etcd/k/", 2)
	members[1].process.kill()
	members[0].process.kill()

	members[0].variables = nil
	members[0].spawn(flotillaBin, "--force-new-cluster")
	members[0].awaitLog("its regions do not fit together")
}

func TestAMemberMovesWithoutARestartOfTheOthers(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 3)
	nodes := startAll(members, flotillaBin)
	id := must(nodes[0].Status(ctx, &pb.StatusRequest{})).Header.MemberId
	moved := members[0]
	moved.peerURL = freeURL()
	moved.initialCluster[0] = moved.entry()
	must(nodes[1].MemberUpdate(ctx, &pb.MemberUpdateRequest{ID: id, PeerURLs: []string{moved.peerURL}}))
	nodes[0].kill()
	node := moved.start(flotillaBin)
	nodes[1].kill()
	node.awaitWrite(ctx, t)
	expect(t, "its id", must(node.Status(ctx, &pb.StatusRequest{})).Header.MemberId, id)
}

func TestALoneMemberNeedsNoWayToItsAdvertisedAddress(t *testing.T) {
	ctx := begin(t)
	unused := freeURL()
	node := newMember(t).start(flotillaBin, "--initial-advertise-peer-urls", unused, "--initial-cluster", "default="+unused)
	node.put(ctx, "key", "value", 0)
}

func TestAMemberKeepsTheAddressThatEtcdHasRecordedForIt(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 3)
	old := startAll(members, etcdBin)
	// etcd ignores the flags that still name the first address.
	moved, outdated := members[0], "--initial-advertise-peer-urls="+members[0].peerURL
	moved.peerURL = freeURL()
	update := &pb.MemberUpdateRequest{ID: old[0].id(ctx), PeerURLs: []string{moved.peerURL}}
	must(old[0].MemberUpdate(ctx, update))
	stopEtcd(moved)
	moved.start(etcdBin, outdated).awaitWrite(ctx, t)
	for _, s := range old[1:] {
		s.awaitKey(ctx, t, "written")
	}
	stopEtcd(members...)

	moved.spawn(flotillaBin, outdated)
	startAll(members[1:], flotillaBin)
	for _, m := range members {
		var flags []string
		if m == moved {
			flags = append(flags, outdated)
		}
		m.awaitLog("ready to serve client requests")
		m.process.kill()
		node := m.start(flotillaBin, flags...)
		node.awaitWrite(ctx, t)
		expectMembers(ctx, t, node, members)
	}
}
