// Package flotilla is the client of Flotilla's API for transactional keys.
//
// [Connect] returns a [DB], which reads, writes and watches keys, and runs serializable transactions. Keys are strings
// of any bytes. An "at" is a text that names a snapshot: that of any result can begin a read or a watch.
//
// The nodes run the transactions. This package buffers writes, notes what was read, and repeats calls that fail.
// docs/reference/api.md in Flotilla's checkout describes the calls, and tests/clients/api has the tests.
package flotilla

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	defaultTimeout = 10 * time.Second
	// A page may end with a value of 6 MiB, which exceeds gRPC's default limit.
	responseBytesMax = 16 << 20
	// A fixed window spares the pings with which gRPC would size it.
	windowBytes = 4 << 20
	// With this scheme, gRPC resolves a host's name for each new connection.
	scheme = "passthrough:///"
)

// By default, gRPC would take up to two minutes to notice that a node is back.
var reconnection = grpc.ConnectParams{
	Backoff:           grpcbackoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 2, MaxDelay: time.Second},
	MinConnectTimeout: defaultTimeout,
}

// A DB is a client of one cluster. It is safe for concurrent use.
//
// A call ends with its context or after the timeout, whichever comes first. Its errors are of the type [*Error].
type DB struct {
	connections []*grpc.ClientConn
	// All calls use the connection with this index until it fails.
	current atomic.Int32
	closed  atomic.Bool
	timeout time.Duration
	recent  recentSnapshot
}

// An Option changes a default of [Connect].
type Option func(*settings)

type settings struct {
	credentials credentials.TransportCredentials
	timeout     time.Duration
}

// WithTLS encrypts the connections. [LoadTLS] makes the configuration from files.
func WithTLS(config *tls.Config) Option {
	return func(s *settings) { s.credentials = credentials.NewTLS(config) }
}

// WithTimeout sets for how long a call is repeated. The default is 10 seconds.
func WithTimeout(timeout time.Duration) Option {
	return func(s *settings) { s.timeout = timeout }
}

// LoadTLS reads the three files that `flotilla cert create --client` writes.
func LoadTLS(caFile, certificateFile, keyFile string) (*tls.Config, error) {
	ca, err := os.ReadFile(caFile)
	if err != nil {
		return nil, fmt.Errorf("flotilla: %w", err)
	}
	authorities := x509.NewCertPool()
	if !authorities.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("flotilla: %s has no certificate in PEM", caFile)
	}
	certificate, err := tls.LoadX509KeyPair(certificateFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("flotilla: loading %s and %s: %w", certificateFile, keyFile, err)
	}
	return &tls.Config{RootCAs: authorities, Certificates: []tls.Certificate{certificate}}, nil
}

// Connect returns a client of the nodes at these endpoints, each of the form host:port. The first call connects.
func Connect(endpoints []string, options ...Option) (*DB, error) {
	chosen := settings{credentials: insecure.NewCredentials(), timeout: defaultTimeout}
	for _, option := range options {
		option(&chosen)
	}
	if len(endpoints) == 0 {
		return nil, errors.New("flotilla: at least one endpoint is needed")
	}
	if chosen.timeout <= 0 {
		return nil, fmt.Errorf("flotilla: the timeout must be positive, but is %v", chosen.timeout)
	}
	db := &DB{timeout: chosen.timeout}
	for _, endpoint := range endpoints {
		connection, err := newConnection(endpoint, chosen.credentials)
		if err != nil {
			return nil, errors.Join(err, db.Close())
		}
		db.connections = append(db.connections, connection)
	}
	db.current.Store(rand.Int32N(int32(len(endpoints))))
	return db, nil
}

func newConnection(endpoint string, security credentials.TransportCredentials) (*grpc.ClientConn, error) {
	if host, port, err := net.SplitHostPort(endpoint); err != nil || host == "" || !isPort(port) {
		return nil, fmt.Errorf("flotilla: the endpoint %q is not of the form host:port", endpoint)
	}
	return grpc.NewClient(scheme+endpoint,
		grpc.WithTransportCredentials(security),
		grpc.WithConnectParams(reconnection),
		grpc.WithStaticStreamWindowSize(windowBytes),
		grpc.WithStaticConnWindowSize(windowBytes),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(responseBytesMax)),
	)
}

func isPort(text string) bool {
	port, err := strconv.ParseUint(text, 10, 16)
	return err == nil && port > 0
}

// Close ends the connections, and with them all calls and watches.
func (db *DB) Close() (err error) {
	if db.closed.Swap(true) {
		return nil
	}
	for _, connection := range db.connections {
		err = errors.Join(err, connection.Close())
	}
	return err
}
