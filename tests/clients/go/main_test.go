// Tests of a running cluster through client-go. ../run compiles them for two versions of it: that of go.mod, and
// that of examples/go/go.mod. So they use only what both versions have.
package clients

import (
	"context"
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
	"go.uber.org/zap"
)

var (
	ctx       = context.Background()
	endpoints = strings.Split(os.Getenv("FLOTILLA_ENDPOINTS"), ",")
	// All keys start with this, so that several programs can share a cluster.
	prefix = os.Getenv("KEY_PREFIX")
	raw    *rawkv.Client
	store  *txnkv.Client
)

func TestMain(m *testing.M) {
	if endpoints[0] == "" {
		panic("FLOTILLA_ENDPOINTS is not set")
	}
	// By default the client logs to stdout, which belongs to the replies of TestFaults.
	logger, properties, err := log.InitLoggerWithWriteSyncer(&log.Config{Level: "warn"}, os.Stderr, os.Stderr, zap.AddStacktrace(zap.FatalLevel))
	check(err)
	log.ReplaceGlobals(logger, properties)

	security := config.NewSecurity(os.Getenv("FLOTILLA_CA_PATH"), os.Getenv("FLOTILLA_CERT_PATH"), os.Getenv("FLOTILLA_KEY_PATH"), nil)
	config.UpdateGlobal(func(settings *config.Config) { settings.Security = security })
	raw = must(rawkv.NewClientWithOpts(ctx, endpoints, rawkv.WithSecurity(security))).SetAtomicForCAS(true)
	store = must(txnkv.NewClient(endpoints))
	os.Exit(m.Run())
}

func key(format string, args ...any) []byte {
	return []byte(prefix + fmt.Sprintf(format, args...))
}

// keysUnder returns the range of the keys that start with the name and a slash.
func keysUnder(name string) (start, end []byte) {
	return key("%s/", name), key("%s0", name)
}

type row struct{ key, value []byte }

func scan(snapshot *txnkv.KVSnapshot, name string) (rows []row, err error) {
	iterator, err := snapshot.Iter(keysUnder(name))
	for ; err == nil && iterator.Valid(); err = iterator.Next() {
		rows = append(rows, row{iterator.Key(), iterator.Value()})
	}
	return rows, err
}

func rawScan(name string) (rows []row) {
	for start, end := keysUnder(name); ; {
		keys, values, err := raw.Scan(ctx, start, end, rawkv.MaxRawKVScanLimit)
		check(err)
		for i := range keys {
			rows = append(rows, row{keys[i], values[i]})
		}
		if len(keys) < rawkv.MaxRawKVScanLimit {
			return rows
		}
		start = append(append([]byte{}, keys[len(keys)-1]...), 0)
	}
}

// bytesOf returns the result of a transactional read. In newer versions it is a struct that holds the value.
func bytesOf(value any) []byte {
	if bytes, ok := value.([]byte); ok {
		return bytes
	}
	return reflect.ValueOf(value).FieldByName("Value").Bytes()
}

func now() uint64 {
	return must(store.GetTimestamp(ctx))
}

func check(err error) {
	if err != nil {
		panic(fmt.Sprintf("%+v", err))
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// require panics, so that it also ends the test from another goroutine.
func require(condition bool, format string, args ...any) {
	if !condition {
		panic(fmt.Sprintf(format, args...))
	}
}
