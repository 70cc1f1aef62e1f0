// Tests of `flotilla etcd` through etcd's Go client. They start their own clusters from the program in FLOTILLA_BIN,
// and a real etcd from that in ETCD_BIN, whose tool is in ETCDUTL_BIN.
// -short makes the random tests shorter, and -seed changes their choices.
package etcd

import (
	"context"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// patience limits every wait for something that must happen.
const patience = 60 * time.Second

var (
	flotillaBin = os.Getenv("FLOTILLA_BIN")
	etcdBin     = os.Getenv("ETCD_BIN")
	etcdutlBin  = os.Getenv("ETCDUTL_BIN")
	seed        = flag.Uint64("seed", 1, "seed of the random requests and faults")
)

func TestMain(m *testing.M) {
	if flotillaBin == "" || etcdBin == "" {
		panic("FLOTILLA_BIN and ETCD_BIN must be set")
	}
	// Both programs read settings from such variables.
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "FLOTILLA_") || strings.HasPrefix(name, "ETCD_") {
			check(os.Unsetenv(name))
		}
	}
	// The tests mostly wait, so their number does not depend on the processors.
	check(flag.Set("test.parallel", "6"))
	m.Run()
	stopSharedCluster()
}

// begin lets the test run beside others.
func begin(t *testing.T) context.Context {
	t.Parallel()
	return beginAlone(t)
}

// beginAlone is for a test that keeps the processors busy. The context ends the calls of a test that hangs.
func beginAlone(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), scaled(3*time.Minute, 8*time.Minute))
	t.Cleanup(cancel)
	return ctx
}

func scaled[T any](short, long T) T {
	if testing.Short() {
		return short
	}
	return long
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v until %s", patience, what)
		}
	}
}

func expect[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}

func expectRefusal(t *testing.T, what string, err error, code codes.Code, text string) {
	t.Helper()
	if got := status.Convert(err); got.Code() != code || !strings.Contains(got.Message(), text) {
		t.Errorf("%s: got %v, want %v with %q", what, err, code, text)
	}
}

func errorOf[T any](_ T, err error) error {
	return err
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
