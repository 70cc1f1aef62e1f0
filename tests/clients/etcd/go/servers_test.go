package etcd

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// cluster is a running playground.
type cluster struct {
	Endpoints    []string
	Gateways     []string `json:"etcd_endpoints"`
	Certificates string
	Processes    []struct{ Name, Address, Log string }
	stop         func()
}

func launchCluster(flags ...string) *cluster {
	fixed := []string{"playground", "--with-parent", "--ephemeral", "--port=0", "--print=json", "--store-setting=reserve_disk_bytes=0"}
	command := exec.Command(flotillaBin, append(fixed, flags...)...)
	var stderr bytes.Buffer
	command.Stderr = &stderr
	stdin, stdout := must(command.StdinPipe()), must(command.StdoutPipe())
	check(command.Start())
	c := &cluster{stop: func() {
		stdin.Close()
		command.Wait()
	}}
	if err := json.NewDecoder(stdout).Decode(c); err != nil {
		c.stop()
		panic(fmt.Sprintf("the playground did not start: %v\n%s", err, &stderr))
	}
	return c
}

func startCluster(t *testing.T, flags ...string) *cluster {
	c := launchCluster(flags...)
	t.Cleanup(func() {
		for _, process := range c.Processes {
			if strings.HasPrefix(process.Name, "etcd") || strings.HasPrefix(process.Name, "node") {
				showLogOnFailure(t, process.Name, process.Log)
			}
		}
		c.stop()
	})
	return c
}

var stopSharedCluster = func() {}

// sharedCluster serves the tests that inject no faults into stores. Each uses prefixes of its own.
var sharedCluster = sync.OnceValue(func() *cluster {
	c := launchCluster("--nodes=1", "--region-max-size=1MiB")
	stopSharedCluster = c.stop
	return c
})

// newPrefix returns a prefix that is unused, even if a test is repeated.
func newPrefix(t *testing.T) string {
	return fmt.Sprintf("%s-%d/", t.Name(), time.Now().UnixNano())
}

// command returns the command line of a verb for this cluster.
func (c *cluster) command(args ...string) []string {
	line := []string{flotillaBin, "--endpoints", strings.Join(c.Endpoints, ",")}
	if c.Certificates != "" {
		line = append(line, "--ca-path", c.file("ca.pem"), "--cert-path", c.file("admin.pem"), "--key-path", c.file("admin.key"))
	}
	return append(line, args...)
}

func (c *cluster) file(name string) string {
	return filepath.Join(c.Certificates, name)
}

// try returns the stdout of a verb. The error has its stderr.
func (c *cluster) try(args ...string) (string, error) {
	line := c.command(args...)
	stdout, err := exec.Command(line[0], line[1:]...).Output()
	if exit, ok := err.(*exec.ExitError); ok {
		err = fmt.Errorf("%v: %w: %s", args, err, exit.Stderr)
	}
	return string(stdout), err
}

func (c *cluster) run(t *testing.T, args ...string) string {
	t.Helper()
	stdout, err := c.try(args...)
	if err != nil {
		t.Fatal(err)
	}
	return stdout
}

// report runs a verb, and returns the fields of its output as text.
func (c *cluster) report(t *testing.T, args ...string) map[string]string {
	t.Helper()
	var fields map[string]any
	check(json.Unmarshal([]byte(c.run(t, append(args, "--output=json")...)), &fields))
	texts := map[string]string{}
	for name, value := range fields {
		texts[name] = fmt.Sprint(value)
	}
	return texts
}

// process is a program that is killed when its test ends, also by a crash.
type process struct {
	log  string
	kill func()
	// signal takes a name such as STOP, and does not wait for the delivery.
	signal func(name string)
}

func spawn(t *testing.T, line ...string) *process {
	log := must(os.Create(filepath.Join(t.TempDir(), "log")))
	defer log.Close()
	const supervisor = `"$@" & while read -r name; do kill -s "$name" $!; done; kill -9 $!; wait`
	command := exec.Command("sh", append([]string{"-c", supervisor, "sh"}, line...)...)
	command.Stdout, command.Stderr = log, log
	stdin := must(command.StdinPipe())
	check(command.Start())
	p := &process{log.Name(), sync.OnceFunc(func() {
		stdin.Close()
		command.Wait()
	}), func(name string) { must(fmt.Fprintln(stdin, name)) }}
	t.Cleanup(func() {
		p.kill()
		if line[0] != etcdBin {
			showLogOnFailure(t, strings.Join(line, " "), p.log)
		}
	})
	return p
}

// address waits for the log line that has the marker, and returns the address in it.
func (p *process) address(t *testing.T, marker string) string {
	t.Helper()
	pattern := regexp.MustCompile(marker + `.*?(?:127\.0\.0\.1|0\.0\.0\.0):([1-9]\d*)`)
	var found [][]byte
	eventually(t, p.log+" has "+marker, func() bool {
		found = pattern.FindSubmatch(must(os.ReadFile(p.log)))
		return found != nil
	})
	return "127.0.0.1:" + string(found[1])
}

func showLogOnFailure(t *testing.T, name, path string) {
	if text, _ := os.ReadFile(path); t.Failed() {
		t.Logf("the log of %s ends with:\n%s", name, text[max(0, len(text)-1500):])
	}
}

// server is a connection to an etcd or a gateway. Unlike etcd's client, it neither retries calls nor translates errors.
type server struct {
	pb.KVClient
	pb.LeaseClient
	pb.WatchClient
	pb.ClusterClient
	pb.MaintenanceClient
	conn *grpc.ClientConn
	url  string
	http *http.Client
	// kill is set if the test has started the process.
	kill func()
}

var reconnectSoon = grpc.WithConnectParams(grpc.ConnectParams{
	Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1, MaxDelay: 50 * time.Millisecond},
	MinConnectTimeout: patience,
})

// dial connects without TLS if the configuration is nil.
func dial(t *testing.T, url string, config *tls.Config) *server {
	transport := insecure.NewCredentials()
	if config != nil {
		transport = credentials.NewTLS(config.Clone())
	}
	_, address, _ := strings.Cut(url, "://")
	conn := must(grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(transport), reconnectSoon,
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30))))
	t.Cleanup(func() { conn.Close() })
	web := &http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	return &server{
		pb.NewKVClient(conn), pb.NewLeaseClient(conn), pb.NewWatchClient(conn), pb.NewClusterClient(conn),
		pb.NewMaintenanceClient(conn), conn, url, web, nil,
	}
}

func newClient(t *testing.T, urls ...string) *clientv3.Client {
	client := must(clientv3.New(clientv3.Config{Endpoints: urls, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{reconnectSoon}}))
	t.Cleanup(func() { client.Close() })
	return client
}

func startServer(t *testing.T, marker string, line ...string) *server {
	p := spawn(t, line...)
	s := dial(t, "http://"+p.address(t, marker), nil)
	s.kill = p.kill
	return s
}

func (c *cluster) gatewayCommand(prefix string, flags ...string) []string {
	line := []string{flotillaBin, "etcd", "--listen=127.0.0.1:0", "--schedulers", strings.Join(c.Endpoints, ","), "--prefix", prefix}
	return append(line, flags...)
}

func (c *cluster) startGateway(t *testing.T, prefix string, flags ...string) *server {
	return startServer(t, "gateway listens", c.gatewayCommand(prefix, flags...)...)
}

func startEtcd(t *testing.T) *server {
	const anyPort = "http://127.0.0.1:0"
	return startServer(t, "serving client traffic", etcdBin, "--data-dir", filepath.Join(t.TempDir(), "data"),
		"--listen-client-urls", anyPort, "--advertise-client-urls", anyPort, "--listen-peer-urls", anyPort,
		"--initial-advertise-peer-urls", anyPort, "--initial-cluster", "default="+anyPort,
		"--enable-grpc-gateway=false", "--unsafe-no-fsync")
}

// page returns the HTTP status and the body, or 0 and the error.
func (s *server) page(method, path string) (int, string) {
	response, err := s.http.Do(must(http.NewRequest(method, s.url+path, nil)))
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	return response.StatusCode, string(must(io.ReadAll(response.Body)))
}

func (s *server) health() int {
	code, _ := s.page("GET", "/health")
	return code
}

func (s *server) metric(t *testing.T, name string) int64 {
	t.Helper()
	return s.sample(t, "flotilla_etcd_"+name)
}

// sample returns the value of a series, which is named with its labels.
func (s *server) sample(t *testing.T, name string) int64 {
	t.Helper()
	_, page := s.page("GET", "/metrics")
	found := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(name) + ` (\d+)$`).FindStringSubmatch(page)
	if found == nil {
		t.Fatalf("the metric %s is missing:\n%s", name, page)
	}
	return must(strconv.ParseInt(found[1], 10, 64))
}

// awaitApplied waits until the rows in the stores have all earlier writes.
func (s *server) awaitApplied(ctx context.Context, t *testing.T) {
	t.Helper()
	records := func() int64 { return int64(must(s.Status(ctx, &pb.StatusRequest{})).RaftIndex) }
	written := records()
	eventually(t, "the log is applied", func() bool { return records()-s.metric(t, "unapplied_records") >= written })
}

// everything is both the key and the end of the range of all keys.
var everything = []byte{0}

// put returns the new revision.
func (s *server) put(ctx context.Context, key, value string, lease int64) int64 {
	return must(s.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value), Lease: lease})).Header.Revision
}

// list reads all keys at a revision; 0 is the newest.
func (s *server) list(ctx context.Context, revision int64) (*pb.RangeResponse, error) {
	return s.Range(ctx, &pb.RangeRequest{Key: everything, RangeEnd: everything, Revision: revision})
}

func (s *server) leases(ctx context.Context) (ids []int64) {
	for _, lease := range must(s.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})).Leases {
		ids = append(ids, lease.ID)
	}
	slices.Sort(ids)
	return ids
}

func (s *server) keepAlive(ctx context.Context, request *pb.LeaseKeepAliveRequest) (*pb.LeaseKeepAliveResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream := must(s.LeaseKeepAlive(ctx))
	// Recv returns the reason if Send fails.
	_ = stream.Send(request)
	return stream.Recv()
}

func createRequest(request *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}}
}

// watch opens a stream with one watcher. It returns the response to the creation too.
func (s *server) watch(ctx context.Context, request *pb.WatchCreateRequest) (pb.Watch_WatchClient, *pb.WatchResponse) {
	stream := must(s.Watch(ctx))
	check(stream.Send(createRequest(request)))
	return stream, must(stream.Recv())
}

// watchFrom returns the first response after the creation of a watcher of all keys.
func (s *server) watchFrom(ctx context.Context, revision int64) *pb.WatchResponse {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	stream, _ := s.watch(ctx, &pb.WatchCreateRequest{Key: everything, RangeEnd: everything, StartRevision: revision})
	return must(stream.Recv())
}
