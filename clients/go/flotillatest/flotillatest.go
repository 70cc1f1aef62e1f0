// Package flotillatest starts a Flotilla cluster for a test.
//
// It runs `flotilla playground` on free ports, with empty data. The binary is FLOTILLA_BIN, or else found in PATH.
// The cluster ends with the test, and also if the test's process is killed.
package flotillatest

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"testing"
	"time"

	"flotilla.invalid/flotilla"
)

const (
	// Another process may take a free port before the cluster listens on it.
	attemptsMax = 3
	// The exit code of a playground whose servers did not start. Invalid options have another one.
	serverFailed = 1
	// A playground gives up after this time. No attempt follows one that took so long.
	readyTimeout = 30 * time.Second
)

// New starts a cluster, and returns a client of it. The flags are those of `flotilla playground`, such as "--nodes=3".
func New(t testing.TB, flags ...string) *flotilla.DB {
	t.Helper()
	cluster, err := Start(flags...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cluster.Close(); err != nil {
			t.Error(err)
		}
	})
	return cluster.DB
}

// A Cluster is a running playground.
type Cluster struct {
	Endpoints []string
	// DB is a client of the cluster.
	DB *flotilla.DB

	process *exec.Cmd
	// The playground runs until this is closed.
	stdin io.Closer
	log   bytes.Buffer
}

// Start is like [New], for a cluster that several tests share. The caller must close it.
func Start(flags ...string) (*Cluster, error) {
	began := time.Now()
	for attempt := 1; ; attempt++ {
		cluster, err := start(flags)
		exit, hasExited := errors.AsType[*exec.ExitError](err)
		if !hasExited || exit.ExitCode() != serverFailed || attempt == attemptsMax || time.Since(began) > readyTimeout {
			return cluster, err
		}
	}
}

func start(flags []string) (*Cluster, error) {
	cluster := &Cluster{process: exec.Command(cmp.Or(os.Getenv("FLOTILLA_BIN"), "flotilla"), "playground",
		"--with-parent", "--ephemeral", "--port=0", "--print=json", "--store-setting=reserve_disk_bytes=0")}
	cluster.process.Args = append(cluster.process.Args, flags...)
	cluster.process.Stderr = &cluster.log
	stdin, stdinErr := cluster.process.StdinPipe()
	stdout, stdoutErr := cluster.process.StdoutPipe()
	if err := errors.Join(stdinErr, stdoutErr, cluster.process.Start()); err != nil {
		return nil, fmt.Errorf("flotillatest: put flotilla in PATH, or set FLOTILLA_BIN: %w", err)
	}
	cluster.stdin = stdin
	if err := cluster.connect(stdout); err != nil {
		return nil, cmp.Or(cluster.stop(), fmt.Errorf("flotillatest: the cluster did not start: %w", err))
	}
	return cluster, nil
}

// connect waits for the line that the playground prints when it is ready.
func (c *Cluster) connect(stdout io.Reader) error {
	line, err := bufio.NewReader(stdout).ReadBytes('\n')
	if err != nil {
		return err
	}
	var report struct {
		Endpoints []string `json:"endpoints"`
		// With --tls, this is the directory of the files.
		Certificates string `json:"certificates"`
	}
	if err := json.Unmarshal(line, &report); err != nil {
		return err
	}
	var options []flotilla.Option
	if files := report.Certificates; files != "" {
		config, err := flotilla.LoadTLS(files+"/ca.pem", files+"/client.pem", files+"/client.key")
		if err != nil {
			return err
		}
		options = append(options, flotilla.WithTLS(config))
	}
	c.Endpoints = report.Endpoints
	c.DB, err = flotilla.Connect(report.Endpoints, options...)
	return err
}

// Close ends the client and the cluster's processes, and deletes the data.
func (c *Cluster) Close() error {
	return errors.Join(c.DB.Close(), c.stop())
}

func (c *Cluster) stop() error {
	if err := errors.Join(c.stdin.Close(), c.process.Wait()); err != nil {
		return fmt.Errorf("flotillatest: the playground failed: %w\n%s", err, &c.log)
	}
	return nil
}
