// A running cluster: the connections to it, and what its servers use.

package main

import (
	"crypto/tls"
	"io"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"flotilla.invalid/flotilla"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
	etcd "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

// A holder names the files of a certificate. Only the calls that a program may not make use the admin's.
type holder string

const (
	program holder = "program"
	admin   holder = "operator"
)

// A cluster is a Cluster of tests/bench/clusters.py.
type cluster struct {
	Binary       string   `json:"binary"`
	IsFlotilla   bool     `json:"is_flotilla"`
	Endpoints    []string `json:"endpoints"`
	Pids         []int    `json:"pids"`
	Certificates string   `json:"certificates"`
}

func (c *cluster) files(who holder) (ca, certificate, key string) {
	stem := filepath.Join(c.Certificates, string(who))
	return filepath.Join(c.Certificates, "ca.pem"), stem + ".pem", stem + ".key"
}

func (c *cluster) tls(who holder) *tls.Config {
	return must(flotilla.LoadTLS(c.files(who)))
}

func (c *cluster) tikvSecurity(who holder) config.Security {
	ca, certificate, key := c.files(who)
	return config.NewSecurity(ca, certificate, key, nil)
}

func (c *cluster) connectEtcd(who holder, endpoints ...string) *etcd.Client {
	return must(etcd.New(etcd.Config{Endpoints: endpoints, TLS: c.tls(who)}))
}

func (c *cluster) connectKeys(endpoints ...string) keysStore {
	return keysStore{must(flotilla.Connect(endpoints, flotilla.WithTLS(c.tls(program))))}
}

func (c *cluster) connectRaw() rawStore {
	return rawStore{must(rawkv.NewClientWithOpts(ctx, c.Endpoints, rawkv.WithSecurity(c.tikvSecurity(program))))}
}

// A client for transactions takes its certificates from the global settings, when it is created.
func (c *cluster) connectTxn(who holder) txnStore {
	config.UpdateGlobal(func(global *config.Config) { global.Security = c.tikvSecurity(who) })
	return txnStore{must(txnkv.NewClient(c.Endpoints))}
}

// logSyncs returns how often all servers together have synced their Raft logs.
func (c *cluster) logSyncs() (sum float64) {
	series := "etcd_disk_wal_fsync_duration_seconds_count"
	if c.IsFlotilla {
		series = "flotilla_log_sync_duration_seconds_count"
	}
	client := http.Client{Transport: &http.Transport{TLSClientConfig: c.tls(admin), DisableKeepAlives: true}}
	for _, endpoint := range c.Endpoints {
		response := must(client.Get("https://" + endpoint + "/metrics"))
		page := string(must(io.ReadAll(response.Body)))
		check(response.Body.Close())
		_, rest, isFound := strings.Cut(page, "\n"+series+" ")
		require(isFound, "the metrics of %s lack %s: %s", endpoint, series, response.Status)
		count, _, _ := strings.Cut(rest, "\n")
		sum += must(strconv.ParseFloat(count, 64))
	}
	return sum
}

// cpuSecondsOf returns the processor time of these processes. It reads their clocks, which count nanoseconds: the
// ticks of /proc are too coarse for idle servers.
func cpuSecondsOf(pids ...int) (sum float64) {
	for _, pid := range pids {
		// This is the id that clock_getcpuclockid returns on Linux.
		clock := int32(^pid<<3 | 2)
		var used unix.Timespec
		err := unix.ClockGettime(clock, &used)
		require(err == nil, "the process %d has ended: %v", pid, err)
		sum += time.Duration(used.Nano()).Seconds()
	}
	return sum
}
