package etcd

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
)

var usedPorts atomic.Int32

// freeURL takes its ports below those that the kernel hands out, and a loopback address of this process.
func freeURL() string {
	for {
		address := fmt.Sprintf("127.1.%d.%d:%d", os.Getpid()/250%250, 1+os.Getpid()%250, 12000+usedPorts.Add(1))
		if listener, err := net.Listen("tcp", address); err == nil {
			listener.Close()
			return "http://" + address
		}
	}
}

// member is what both etcd and `flotilla as-etcd` need to know about a server.
type member struct {
	t                       *testing.T
	dir, clientURL, peerURL string
	name                    string
	// initialCluster has the entries of that flag.
	initialCluster []string
	// variables are further settings of a node, as NAME=VALUE.
	variables []string
	// process is the one that was started last.
	process *process
}

func newMember(t *testing.T) *member {
	m := &member{t: t, dir: filepath.Join(t.TempDir(), "data"), clientURL: freeURL(), peerURL: freeURL(), name: "default"}
	m.initialCluster = []string{m.entry()}
	return m
}

func (m *member) entry() string {
	return m.name + "=" + m.peerURL
}

func (m *member) identity() []string {
	return []string{
		"--name", m.name, "--data-dir", m.dir, "--initial-advertise-peer-urls", m.peerURL,
		"--initial-cluster", strings.Join(m.initialCluster, ","),
	}
}

func (m *member) spawn(program string, flags ...string) *server {
	line := []string{program}
	if program == flotillaBin {
		line = slices.Concat([]string{"env", "FLOTILLA_RESERVE_DISK_BYTES=0"}, m.variables, []string{program, "as-etcd"})
	}
	line = append(line, "--listen-client-urls", m.clientURL, "--advertise-client-urls", m.clientURL, "--listen-peer-urls", m.peerURL)
	s := dial(m.t, m.clientURL, nil)
	m.process = spawn(m.t, append(append(line, m.identity()...), flags...)...)
	s.kill = m.process.kill
	return s
}

func (m *member) start(program string, flags ...string) *server {
	s := m.spawn(program, flags...)
	s.awaitHealth(m.t)
	return s
}

func (m *member) restore(snapshot string, flags ...string) {
	line := append([]string{"snapshot", "restore", snapshot}, m.identity()...)
	if output, err := exec.Command(etcdutlBin, append(line, flags...)...).CombinedOutput(); err != nil {
		m.t.Fatalf("%v: %s", err, output)
	}
}

// hasPrinted tells whether the member's last process has printed a text.
func (m *member) hasPrinted(text string) bool {
	return strings.Contains(string(must(os.ReadFile(m.process.log))), text)
}

func (m *member) awaitLog(text string) {
	m.t.Helper()
	eventually(m.t, m.name+" prints "+text, func() bool { return m.hasPrinted(text) })
}

// newMembers returns the first members of a cluster.
func newMembers(t *testing.T, count int) (members []*member) {
	var entries []string
	for number := range count {
		m := newMember(t)
		m.name = fmt.Sprint("m", number)
		members = append(members, m)
		entries = append(entries, m.entry())
	}
	for _, m := range members {
		m.initialCluster = entries
	}
	return members
}

func startAll(members []*member, program string, flags ...string) (servers []*server) {
	for _, m := range members {
		servers = append(servers, m.spawn(program, flags...))
	}
	for _, s := range servers {
		s.awaitHealth(members[0].t)
	}
	return servers
}

func (s *server) awaitHealth(t *testing.T) {
	eventually(t, s.url+" is healthy", func() bool { return s.health() == http.StatusOK })
}

func (s *server) logIn(ctx context.Context, user string) context.Context {
	request := &pb.AuthenticateRequest{Name: user, Password: "secret of " + user}
	return withToken(ctx, must(pb.NewAuthClient(s.conn).Authenticate(ctx, request)).Token)
}

// requireLogin adds root, and the user app, who may use the keys under key/.
func (s *server) requireLogin(ctx context.Context) {
	auth := pb.NewAuthClient(s.conn)
	for _, name := range []string{"root", "app"} {
		must(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: "secret of " + name}))
		must(auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name}))
		must(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
	}
	permission := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte("key/"), RangeEnd: []byte("key0")}
	must(auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: "app", Perm: permission}))
	must(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
}

func (s *server) saveSnapshot(ctx context.Context, t *testing.T) string {
	return s.saveSnapshotAs(s.logIn(ctx, "root"), t)
}

// saveSnapshotAs uses the login of its context, if that has one.
func (s *server) saveSnapshotAs(ctx context.Context, t *testing.T) string {
	file := must(os.Create(filepath.Join(t.TempDir(), "snapshot.db")))
	defer file.Close()
	for chunks := must(s.Snapshot(ctx, &pb.SnapshotRequest{})); ; {
		chunk, err := chunks.Recv()
		if err == io.EOF {
			return file.Name()
		}
		must(file.Write(must(chunk, err).Blob))
	}
}

// fillBulk writes values of 10 kB that cannot be compressed, in another order than that of their keys.
func fillBulk(ctx context.Context, s *server, megabytes int) {
	random := rand.NewChaCha8([32]byte{})
	for range megabytes {
		r := &pb.TxnRequest{}
		for range 100 {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "bulk/%016x", random.Uint64()), Value: make([]byte, 10_000)}
			must(random.Read(put.Value))
			r.Success = append(r.Success, putOp(put))
		}
		must(s.Txn(ctx, r))
	}
}

// expectCopy compares the keys with their revisions, the leases, and what the users may do.
func expectCopy(ctx context.Context, t *testing.T, copied, source *server) {
	t.Helper()
	atCopy, atSource := copied.logIn(ctx, "root"), source.logIn(ctx, "root")
	for page := (&pb.RangeRequest{Key: everything, RangeEnd: everything, Limit: 3000}); ; {
		got, want := must(copied.Range(atCopy, page)), must(source.Range(atSource, page))
		expectKeys(t, got, want)
		expect(t, "revision", got.Header.Revision, want.Header.Revision+1)
		if !want.More {
			break
		}
		page.Key = append(want.Kvs[len(want.Kvs)-1].Key, 0)
	}
	expect(t, "leases", fmt.Sprint(copied.leases(atCopy)), fmt.Sprint(source.leases(atSource)))
	request := &pb.LeaseTimeToLiveRequest{ID: usedLease, Keys: true}
	got, want := must(copied.LeaseTimeToLive(atCopy, request)), must(source.LeaseTimeToLive(atSource, request))
	expect(t, "granted time and keys", fmt.Sprint(got.GrantedTTL, len(got.Keys)), fmt.Sprint(want.GrantedTTL, len(want.Keys)))

	asApp := copied.logIn(ctx, "app")
	expect(t, "a key of app", must(copied.Range(asApp, &pb.RangeRequest{Key: []byte("key/00001")})).Count, 1)
	expectRefusal(t, "other keys", errorOf(copied.list(asApp, 0)), codes.PermissionDenied, "permission denied")
	expectRefusal(t, "no login", errorOf(copied.list(ctx, 0)), codes.InvalidArgument, "user name is empty")
}

func TestSnapshotsLeadFromEtcdAndBack(t *testing.T) {
	ctx, megabytes := beginAlone(t), scaled(70, 1000)
	source := newMember(t).start(etcdBin, cheapHashes, "--unsafe-no-fsync")
	fill(ctx, source, 1500)
	fillBulk(ctx, source, megabytes)
	source.requireLogin(ctx)

	own := newMember(t)
	node := own.start(flotillaBin)
	(&cluster{Endpoints: []string{own.peerURL}}).run(t, "etcd", "import", "--from", source.saveSnapshot(ctx, t))
	node.awaitHealth(t)
	t.Log("imported")
	expectCopy(ctx, t, node, source)

	back := newMember(t)
	back.restore(node.saveSnapshot(ctx, t))
	t.Log("restored")
	expectCopy(ctx, t, back.start(etcdBin), source)

	// These keys exceed one record of the log.
	asRoot := node.logIn(ctx, "root")
	before := node.put(asRoot, "other", "", 0)
	deleted := must(node.DeleteRange(asRoot, &pb.DeleteRangeRequest{Key: []byte("bulk/"), RangeEnd: []byte("bulk0")}))
	expect(t, "deleted keys", deleted.Deleted, int64(100*megabytes))
	expect(t, "revision of the deletion", deleted.Header.Revision, before+1)
	expect(t, "next revision", node.put(asRoot, "other", "", 0), before+2)
}

func TestImportTakesALoginOrADirectory(t *testing.T) {
	ctx, c, old := begin(t), sharedCluster(), newMember(t)
	source := old.start(etcdBin, cheapHashes)
	fill(ctx, source, 100)
	source.requireLogin(ctx)
	live, stopped := newPrefix(t)+"live/", newPrefix(t)+"stopped/"
	importing := func(prefix string, from ...string) error {
		return errorOf(c.try(append([]string{"etcd", "import", "--prefix", prefix, "--from"}, from...)...))
	}
	expectFailure(t, importing(live, source.url), "--from-user")
	expectFailure(t, importing(live, source.url, "--from-user=app:secret of app"), "needs the role root")
	check(importing(live, source.url, "--from-user=root:secret of root", "--check"))
	check(importing(live, source.url, "--from-user=root:secret of root"))
	expectFailure(t, importing(live, source.url, "--from-user=root:secret of root", "--check"), "obstacle")
	expectFailure(t, importing(stopped, old.dir), "stop")

	// A snapshot makes etcd commit its database.
	source.saveSnapshot(ctx, t)
	source.kill()
	check(importing(stopped, old.dir))
	source = old.start(etcdBin)
	for _, prefix := range []string{live, stopped} {
		expectCopy(ctx, t, c.startGateway(t, prefix), source)
	}
}

func TestMembersAnswerWithoutAMajorityAndReturn(t *testing.T) {
	ctx := begin(t)
	members := newMembers(t, 3)
	nodes := startAll(members, flotillaBin)
	last := nodes[0]
	statusOf := func(s *server) *pb.StatusResponse { return must(s.Status(ctx, &pb.StatusRequest{})) }
	hashOf := func(s *server) uint32 { return must(s.HashKV(ctx, &pb.HashKVRequest{})).Hash }
	empty := hashOf(last)
	last.put(ctx, "key", "value", 0)
	expect(t, "the hash follows the keys", hashOf(last) != empty && hashOf(last) == hashOf(nodes[1]), true)
	for _, node := range nodes {
		target := statusOf(node).Header.MemberId
		eventually(t, "the leader has moved", func() bool {
			return errorOf(last.MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: target})) == nil && statusOf(last).Leader == target
		})
	}
	read := &pb.RangeRequest{Key: []byte("key"), Serializable: true}
	last.awaitApplied(ctx, t)
	must(last.Range(ctx, read))
	expect(t, "has a leader", last.sample(t, "etcd_server_has_leader"), 1)

	nodes[1].kill()
	nodes[2].kill()
	eventually(t, "etcd's alert would fire", func() bool { return last.sample(t, "etcd_server_has_leader") == 0 })
	expect(t, "members", len(must(last.MemberList(ctx, &pb.MemberListRequest{})).Members), 3)
	expect(t, "leader", statusOf(last).Leader, 0)
	expect(t, "keys from memory", must(last.Range(ctx, read)).Count, 1)
	read.RangeEnd = everything
	expect(t, "a list from memory", must(last.Range(ctx, read)).Count, 1)

	// As in etcd, the initial cluster no longer counts.
	members[1].start(flotillaBin, "--initial-cluster-state=existing")
	members[2].name = "default"
	members[2].initialCluster = []string{members[2].entry()}
	expect(t, "keys after a restart", must(members[2].start(flotillaBin).list(ctx, 0)).Count, 1)
	last.awaitHealth(t)
	expect(t, "the same list afterwards", must(last.Range(ctx, read)).Count, 1)
}
