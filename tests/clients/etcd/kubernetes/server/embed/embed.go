// Package embed replaces etcd's package of this name in the storage tests of Kubernetes.
// It has only the names that those tests use, and each of its servers is a gateway on a new prefix.
//
// FLOTILLA_BIN names the binary, and FLOTILLA_ENDPOINTS the schedulers of a running cluster.
package embed

import (
	"bufio"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync/atomic"
	"time"
)

const startTimeout = time.Minute

var listening = regexp.MustCompile(`gateway listens.*?(127\.0\.0\.1:\d+)`)

// Config holds the settings that the tests make.
type Config struct {
	WatchProgressNotifyInterval time.Duration
	ClientTLSInfo               Plaintext

	// The other settings have no effect: a gateway has no peers and no files, and chooses its port.
	Name, Dir, InitialCluster             string
	QuotaBackendBytes                     int64
	UnsafeNoFsync                         bool
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ZapLoggerBuilder                      any
}

// NewConfig returns etcd's default interval, because most tests expect no progress responses.
func NewConfig() *Config { return &Config{WatchProgressNotifyInterval: 10 * time.Minute} }

func (*Config) InitialClusterFromName(string) string { return "" }

func NewZapLoggerBuilder(any) any { return nil }

// Plaintext configures a client without TLS.
type Plaintext struct{}

func (Plaintext) ClientConfig() (*tls.Config, error) { return nil, nil }

// Etcd is a running `flotilla etcd`. It also stands for etcd's types of a server and a cluster.
type Etcd struct {
	Server *Etcd

	process   *os.Process
	url       string
	isStopped atomic.Bool
	ended     chan struct{}
	// The reason of an end that Stop has not caused is set before `ended` is closed.
	failure error
}

// StartEtcd returns a gateway that is ready, and that has no keys and the revision 1.
func StartEtcd(config *Config) (*Etcd, error) {
	schedulers := os.Getenv("FLOTILLA_ENDPOINTS")
	if schedulers == "" {
		return nil, errors.New("FLOTILLA_ENDPOINTS is not set")
	}
	command := exec.Command(os.Getenv("FLOTILLA_BIN"), "etcd", "--with-parent", "--listen=127.0.0.1:0",
		"--schedulers="+schedulers, "--prefix="+rand.Text()+"/",
		fmt.Sprint("--watch-progress-ms=", config.WatchProgressNotifyInterval.Milliseconds()))
	// This pipe ends the gateway if the tests crash.
	if _, err := command.StdinPipe(); err != nil {
		return nil, err
	}
	log, err := command.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := command.Start(); err != nil {
		return nil, err
	}
	gateway := &Etcd{process: command.Process, ended: make(chan struct{})}
	gateway.Server = gateway
	address := make(chan string, 1)
	go gateway.supervise(command, log, address)

	deadline := time.After(startTimeout)
	for gateway.url == "" || !isReady(gateway.url) {
		select {
		case found := <-address:
			gateway.url = "http://" + found
		case <-time.After(5 * time.Millisecond):
		case <-gateway.ended:
			return nil, gateway.failure
		case <-deadline:
			gateway.Stop()
			return nil, fmt.Errorf("the gateway %q is not ready after %v", gateway.url, startTimeout)
		}
	}
	return gateway, nil
}

// supervise sends the address that the gateway logs, and waits for the end of the process.
func (g *Etcd) supervise(command *exec.Cmd, log io.Reader, address chan<- string) {
	var lines []string
	for scanner := bufio.NewScanner(log); scanner.Scan(); {
		lines = append(lines, scanner.Text())
		if match := listening.FindStringSubmatch(scanner.Text()); match != nil {
			address <- match[1]
		}
	}
	status := command.Wait()
	if !g.isStopped.Load() {
		g.failure = fmt.Errorf("the gateway has ended (%v):\n%s", status, strings.Join(lines, "\n"))
	}
	close(g.ended)
}

func isReady(gateway string) bool {
	response, err := (&http.Client{Timeout: 5 * time.Second}).Get(gateway + "/readyz")
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// ReadyNotify returns a closed channel, because StartEtcd has waited.
func (*Etcd) ReadyNotify() <-chan struct{} {
	ready := make(chan struct{})
	close(ready)
	return ready
}

// Err delivers one value when the gateway ends, which is nil after Stop.
func (g *Etcd) Err() <-chan error {
	failure := make(chan error, 1)
	go func() {
		<-g.ended
		failure <- g.failure
	}()
	return failure
}

func (g *Etcd) Cluster() *Etcd { return g }

func (g *Etcd) ClientURLs() []string { return []string{g.url} }

// Stop kills the gateway and waits for its end.
func (g *Etcd) Stop() {
	g.isStopped.Store(true)
	// The only error is that the process has ended already.
	_ = g.process.Kill()
	<-g.ended
}

func (g *Etcd) Close() { g.Stop() }
