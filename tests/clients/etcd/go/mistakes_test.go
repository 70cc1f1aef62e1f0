package etcd

import (
	"context"
	"crypto/tls"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
)

func TestImportLeavesForeignKeysAlone(t *testing.T) {
	ctx, c, prefix, source := begin(t), sharedCluster(), newPrefix(t), startEtcd(t)
	source.put(ctx, "key", "value", 0)
	c.run(t, "--txn", "put", prefix+"s/session", "foreign")
	expectFailure(t, errorOf(c.try("etcd", "import", "--from", source.url, "--prefix", prefix)), "has data already")
	expect(t, "the foreign key", strings.TrimSpace(c.run(t, "--txn", "get", prefix+"s/session", "-o", "raw")), "foreign")
}

func TestImportFromASchedulerBlocksNothing(t *testing.T) {
	ctx, c, prefix := begin(t), startCluster(t, "--stores=1"), newPrefix(t)
	expectFailure(t, errorOf(c.try("etcd", "import", "--from", c.Endpoints[0], "--prefix", prefix)), "scheduler")
	c.startGateway(t, prefix).put(ctx, "key", "value", 0)
}

func TestSettingsOfAGatewayDoNotMisleadRaiseRevision(t *testing.T) {
	ctx, c, prefix := begin(t), sharedCluster(), newPrefix(t)
	c.startGateway(t, prefix).put(ctx, "key", "value", 0)
	line := c.command("etcd", "raise-revision")
	raise := exec.CommandContext(ctx, line[0], line[1:]...)
	raise.Env = append(raise.Environ(), "FLOTILLA_CONFIG=gateway.toml")
	if said, err := raise.CombinedOutput(); err == nil || !strings.Contains(string(said), "FLOTILLA_CONFIG does not apply") {
		t.Errorf("raise-revision ends with %v: %s", err, said)
	}
}

func TestRenewedCertificateOfAGatewayKeepsItsHosts(t *testing.T) {
	ctx, dir := begin(t), t.TempDir()
	for _, flags := range [][]string{{}, {"--gateway=etcd", "--host=gateway.example"}, {"--client=etcd"}} {
		check(exec.CommandContext(ctx, flotillaBin, append([]string{"cert", "create", dir}, flags...)...).Run())
	}
	pair := must(tls.LoadX509KeyPair(filepath.Join(dir, "etcd.pem"), filepath.Join(dir, "etcd.key")))
	expect(t, "the host", pair.Leaf.VerifyHostname("gateway.example"), nil)
}

func TestCompressedRequestsAreServed(t *testing.T) {
	ctx := begin(t)
	gateway := sharedCluster().startGateway(t, newPrefix(t))
	_, err := gateway.Put(ctx, &pb.PutRequest{Key: []byte("key"), Value: make([]byte, 100_000)}, grpc.UseCompressor(gzip.Name))
	expect(t, "the error", err, nil)
}

func TestStoppedGatewayIsAMemberUntilItIsRemoved(t *testing.T) {
	ctx, c := begin(t), startCluster(t, "--stores=1", "--etcd=2")
	gateway := dial(t, c.Gateways[0], nil)
	members := func(ctx context.Context) int {
		return len(must(gateway.MemberList(ctx, &pb.MemberListRequest{})).Members)
	}
	eventually(t, "both are members", func() bool { return members(ctx) == 2 })
	second := &pb.MemberRemoveRequest{ID: must(dial(t, c.Gateways[1], nil).Status(ctx, &pb.StatusRequest{})).Header.MemberId}
	expectFailure(t, errorOf(gateway.MemberRemove(ctx, second)), "stop it first")
	c.run(t, "playground", "stop", "etcd-2")
	expect(t, "members", members(ctx), 2)
	eventually(t, "it is removed", func() bool { return errorOf(gateway.MemberRemove(ctx, second)) == nil })
	expect(t, "members", members(ctx), 1)
	expectFailure(t, errorOf((&cluster{Endpoints: []string{gateway.url}}).try("get", "key")), fmt.Sprint(gateway.url, " is a gateway"))
}

func TestClientWithAPasswordConnects(t *testing.T) {
	ctx := begin(t)
	gateway := sharedCluster().startGateway(t, newPrefix(t))
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{gateway.url}, Username: "root", Password: "secret", Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	must(client.Put(ctx, "key", "value"))
}

func TestRestoreDoesNotMergeTwoLogs(t *testing.T) {
	ctx, c, prefix, file := begin(t), startCluster(t, "--nodes=1"), newPrefix(t), filepath.Join(t.TempDir(), "backup")
	gateway := c.startGateway(t, prefix)
	gateway.put(ctx, "key", "old", 0)
	c.run(t, "backup", "save", file, "--prefix", prefix)
	gateway.put(ctx, "key", "new", 0)
	gateway.kill()
	expectFailure(t, errorOf(c.try("backup", "restore", file, "--overwrite")), "--replace")
	c.run(t, "--txn", "del-range", "--prefix", prefix, "--yes")
	c.run(t, "backup", "restore", file)
	gateway = c.startGateway(t, prefix)
	eventually(t, "the gateway serves", func() bool { return errorOf(gateway.list(ctx, 0)) == nil })
	expect(t, "the value", string(must(gateway.list(ctx, 0)).Kvs[0].Value), "old")
}

func TestImportFromItsOwnGatewayBlocksNothing(t *testing.T) {
	ctx, c, prefix := begin(t), sharedCluster(), newPrefix(t)
	gateway := c.startGateway(t, prefix)
	expectFailure(t, errorOf(c.try("etcd", "import", "--from", gateway.url, "--prefix", prefix)), "gateway of this cluster")
	gateway.put(ctx, "key", "value", 0)
}

func TestRowsWithoutTheirLogAreRepaired(t *testing.T) {
	ctx, c, prefix := begin(t), startCluster(t, "--nodes=1"), newPrefix(t)
	gateway := c.startGateway(t, prefix)
	last := gateway.put(ctx, "key", "value", 0)
	gateway.awaitApplied(ctx, t)
	gateway.kill()
	c.run(t, "--txn", "del-range", "--prefix", prefix+"l/", "--yes")
	gateway = c.startGateway(t, prefix)
	eventually(t, "the gateway serves", func() bool { return errorOf(gateway.list(ctx, 0)) == nil })
	expect(t, "the value", string(must(gateway.list(ctx, 0)).Kvs[0].Value), "value")
	expectCompacted(ctx, t, gateway, last+1)
}

func TestSecondRestoreReusesNoRevision(t *testing.T) {
	ctx, c, prefix, file := begin(t), startCluster(t, "--nodes=1"), newPrefix(t), filepath.Join(t.TempDir(), "backup")
	gateway := c.startGateway(t, prefix)
	last := gateway.put(ctx, "key", "saved", 0)
	c.run(t, "backup", "save", file, "--prefix", prefix)
	for _, isRaisedByCommand := range []bool{true, false} {
		gateway.kill()
		c.run(t, "--txn", "del-range", "--prefix", prefix, "--yes")
		c.run(t, "backup", "restore", file)
		if isRaisedByCommand {
			c.run(t, "etcd", "raise-revision", "--prefix", prefix)
		}
		gateway = c.startGateway(t, prefix)
		eventually(t, "the gateway serves", func() bool { return errorOf(gateway.list(ctx, 0)) == nil })
		next := gateway.put(ctx, "key", "lost", 0)
		expect(t, fmt.Sprint(next, " is above ", last, " and has 14 digits at most"), last < next && next < 1e14, true)
		last = next
	}
}
