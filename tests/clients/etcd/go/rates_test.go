package etcd

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protojson"
)

const (
	rateClients = 16
	rateTime    = 500 * time.Millisecond
)

var ratePairs = flag.Int("pairs", 0, "alternating pairs of measurements in TestRates")

// calls counts how often the clients complete a call in the time of one measurement.
func calls(call func(key []byte)) float64 {
	var count atomic.Int64
	var clients sync.WaitGroup
	end := time.Now().Add(rateTime)
	for range rateClients {
		clients.Go(func() {
			for time.Now().Before(end) {
				call(fmt.Appendf(nil, "key/%03d", count.Add(1)%500))
			}
		})
	}
	clients.Wait()
	return float64(count.Load())
}

func expectRatio(t *testing.T, what string, least float64, measured, base func(key []byte)) {
	var ratios []float64
	for range *ratePairs {
		ratios = append(ratios, calls(measured)/calls(base))
	}
	slices.Sort(ratios)
	quartile := func(n int) float64 { return ratios[len(ratios)*n/4] }
	fmt.Printf("%s: %.2f (quartiles %.2f and %.2f)\n", what, quartile(2), quartile(1), quartile(3))
	expect(t, fmt.Sprint(what, " reaches ", least), quartile(2) >= least, true)
}

func TestRates(t *testing.T) {
	if *ratePairs == 0 {
		t.Skip("it needs an idle machine, and -pairs")
	}
	ctx, value := beginAlone(t), make([]byte, 256)
	open, protected, etcd := newMember(t).start(flotillaBin), newMember(t).start(flotillaBin), newMember(t).start(etcdBin)
	protected.requireLogin(ctx)
	asApp := protected.logIn(ctx, "app")
	put := func(ctx context.Context, s *server) func([]byte) {
		return func(key []byte) { must(s.Put(ctx, &pb.PutRequest{Key: key, Value: value})) }
	}
	get := func(ctx context.Context, s *server) func([]byte) {
		return func(key []byte) { must(s.Range(ctx, &pb.RangeRequest{Key: key})) }
	}
	expectRatio(t, "puts with a login over those without", 0.9, put(asApp, protected), put(ctx, open))
	expectRatio(t, "gets with a login over those without", 0.9, get(asApp, protected), get(ctx, open))

	post := func(s *server, path string, value []byte) func([]byte) {
		s.http = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: rateClients}}
		return func(key []byte) {
			response := s.post(ctx, path, must(protojson.Marshal(&pb.PutRequest{Key: key, Value: value})), "")
			defer response.Body.Close()
			must(io.Copy(io.Discard, response.Body))
			expect(t, "status", response.StatusCode, http.StatusOK)
		}
	}
	expectRatio(t, "puts in JSON over etcd's", 1, post(open, "kv/put", value), post(etcd, "kv/put", value))
	expectRatio(t, "gets in JSON over etcd's", 1, post(open, "kv/range", nil), post(etcd, "kv/range", nil))
}
