package etcd

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// allWatchers is the id in the answer to a progress request.
const allWatchers = -1

var progressRequest = &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}

func cancelRequest(id int64) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}
}

// watchStream sorts the responses of one stream by their kind.
type watchStream struct {
	pb.Watch_WatchClient
	t *testing.T
	// controls are the responses that create or cancel a watcher.
	controls  []*pb.WatchResponse
	events    map[int64][]*mvccpb.Event
	progress  int64
	fragments int
	// complete has the last revision of each watcher that a response without `fragment` has ended.
	complete map[int64]int64
}

func (w *watchStream) receive() *pb.WatchResponse {
	r, err := w.Recv()
	switch {
	case err != nil:
		w.t.Fatalf("a stream has ended: %v", err)
	case r.Created || r.Canceled:
		w.controls = append(w.controls, r)
		delete(w.complete, r.WatchId)
	case len(r.Events) > 0:
		first, last := r.Events[0].Kv.ModRevision, r.Events[len(r.Events)-1].Kv.ModRevision
		if first <= w.complete[r.WatchId] || r.Header.Revision < last {
			w.t.Fatalf("after revision %d came %s", w.complete[r.WatchId], shown{r})
		}
		if w.events[r.WatchId] = append(w.events[r.WatchId], r.Events...); r.Fragment {
			w.fragments++
		} else {
			w.complete[r.WatchId] = last
		}
	case r.WatchId == allWatchers:
		w.progress = r.Header.Revision
	default:
		w.t.Fatalf("no request asked for %s", shown{r})
	}
	return r
}

// watchComparison sends the same requests on a stream to etcd and on one to a gateway.
type watchComparison struct {
	*comparison
	etcd, gateway *watchStream
	stop          context.CancelFunc
	// startMax is the highest start revision. No progress request is answered before it is reached.
	startMax int64
}

func (c *comparison) openStreams() *watchComparison {
	ctx, stop := context.WithTimeout(c.ctx, patience)
	open := func(s *server) *watchStream {
		return &watchStream{Watch_WatchClient: must(s.Watch(ctx)), t: c.t, events: map[int64][]*mvccpb.Event{}, complete: map[int64]int64{}}
	}
	return &watchComparison{comparison: c, etcd: open(c.etcd), gateway: open(pick(c.Rand, c.gateways[:]...)), stop: stop}
}

// openWatches opens streams with a watcher that is never canceled, because a progress request needs one.
func (c *comparison) openWatches() *watchComparison {
	w := c.openStreams()
	w.create(&pb.WatchCreateRequest{Key: everything, RangeEnd: everything, WatchId: 99})
	return w
}

func (w *watchComparison) close() {
	w.catchUp()
	w.stop()
}

// exchange sends requests, and compares the control responses up to the one that `isLast` accepts.
func (w *watchComparison) exchange(isLast func(*pb.WatchResponse) bool, requests ...*pb.WatchRequest) []*pb.WatchResponse {
	for _, stream := range []*watchStream{w.etcd, w.gateway} {
		stream.controls = nil
		for _, request := range requests {
			check(stream.Send(request))
		}
		for !isLast(stream.receive()) {
		}
	}
	for i := range min(len(w.etcd.controls), len(w.gateway.controls)) {
		w.requireEqual(shown{requests[0]}, w.gateway.controls[i], w.etcd.controls[i])
	}
	return w.etcd.controls
}

func (w *watchComparison) create(r *pb.WatchCreateRequest) {
	if r.StartRevision > 0 && r.StartRevision < w.compacted {
		// etcd answers no progress request while a stream has a compacted watcher.
		own := w.openStreams()
		defer own.stop()
		controls := own.exchange((*pb.WatchResponse).GetCanceled, createRequest(r))
		w.count("compacted watch", controls[len(controls)-1].CompactRevision > 0)
		return
	}
	created := w.exchange((*pb.WatchResponse).GetCreated, createRequest(r))[0]
	w.count(created.CancelReason, created.Canceled)
	w.count("watch of the past", !created.Canceled && r.StartRevision > 0 && r.StartRevision < w.revision)
	w.startMax = max(w.startMax, r.StartRevision)
}

// sendCancel returns whether the request was answered. A creation that is refused marks the end of the responses.
func (w *watchComparison) sendCancel(id int64) bool {
	return len(w.exchange((*pb.WatchResponse).GetCreated, cancelRequest(id), createRequest(&pb.WatchCreateRequest{StartRevision: -1}))) > 1
}

func (w *watchComparison) cancel(id int64) {
	w.catchUp()
	w.count("canceled watch", w.sendCancel(id))
}

// catchUp compares the events up to a progress response. So it also fails if that response overtakes an event.
func (w *watchComparison) catchUp() {
	// The new revision distinguishes this progress response from earlier ones.
	for target := max(w.revision+1, w.startMax); w.revision < target; {
		w.put(&pb.PutRequest{Key: []byte("c")})
	}
	check(w.gateway.Send(progressRequest))
	for w.gateway.progress < w.revision {
		w.gateway.receive()
	}
	// etcd ignores a progress request while a watcher is behind.
	answered, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for w.etcd.Send(progressRequest) == nil {
			select {
			case <-answered:
				return
			case <-time.After(20 * time.Millisecond):
			}
		}
	}()
	for w.etcd.progress < w.revision {
		w.etcd.receive()
	}
	close(answered)
	<-stopped
	expect(w.t, "revision of the progress response", w.gateway.progress, w.etcd.progress)

	for _, id := range slices.AppendSeq(slices.Collect(maps.Keys(w.etcd.events)), maps.Keys(w.gateway.events)) {
		got, want := w.gateway.events[id], w.etcd.events[id]
		for i := range min(len(got), len(want)) {
			if want[i].Kv.ModRevision <= w.compacted && want[i].PrevKv == nil {
				// The gateway keeps a previous value whose revision is compacted; etcd drops it.
				got[i].PrevKv = nil
			}
			w.requireEqual(fmt.Sprintf("event %d of watcher %d", i, id), got[i], want[i])
			w.count("put event", want[i].Type == mvccpb.Event_PUT)
			w.count("delete event", want[i].Type == mvccpb.Event_DELETE)
			w.count("event with prev_kv", want[i].PrevKv != nil)
		}
		if len(got) != len(want) {
			w.t.Fatalf("watcher %d has %d events from the gateway and %d from etcd", id, len(got), len(want))
		}
		delete(w.gateway.events, id)
		delete(w.etcd.events, id)
	}
}

func TestDeletionAtTheCompactedRevisionIsWatched(t *testing.T) {
	c := newComparison(begin(t), t, 0)
	c.put(&pb.PutRequest{Key: []byte("a")})
	c.delete(&pb.DeleteRangeRequest{Key: []byte("a")})
	c.compact(c.revision)
	c.restartGateway(0)
	c.restartGateway(1)
	watches := c.openWatches()
	watches.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: c.compacted})
	watches.close()
	expect(t, "delete events", c.outcomes["delete event"], 1)
}

// etcd does not count a deletion without an end when it looks for duplicate keys.
func TestKeyWrittenTwiceInARevisionIsWatched(t *testing.T) {
	c := newComparison(begin(t), t, 0)
	c.put(&pb.PutRequest{Key: []byte("a"), Value: []byte("old")})
	watches := c.openWatches()
	watches.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("c"), PrevKv: true})
	deletion := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: everything}}}
	puts := []*pb.RequestOp{putOp(&pb.PutRequest{Key: []byte("a"), Value: []byte("new")}), putOp(&pb.PutRequest{Key: []byte("b")})}
	c.txn(&pb.TxnRequest{Success: append(puts, deletion)})
	watches.close()
	expect(t, "delete events of both watchers", c.outcomes["delete event"], 4)
}

// etcd's clients cancel a watcher after the server has reported it as compacted.
func TestCancelOfACompactedWatcherGetsEtcdsAnswer(t *testing.T) {
	c := newComparison(begin(t), t, 0)
	c.put(&pb.PutRequest{Key: []byte("a")})
	c.compact(c.revision)
	watches := c.openStreams()
	defer watches.stop()
	watches.exchange((*pb.WatchResponse).GetCanceled, createRequest(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 1, WatchId: 1}))
	watches.sendCancel(1)
}

func TestQuietWatcherIsToldTheProgress(t *testing.T) {
	ctx, prefix := begin(t), newPrefix(t)
	writer, watched := sharedCluster().startGateway(t, prefix), sharedCluster().startGateway(t, prefix, "--watch-progress-ms=100")
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	stream, _ := watched.watch(ctx, &pb.WatchCreateRequest{Key: []byte("quiet"), WatchId: 1})
	check(stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("quiet"), WatchId: 2, ProgressNotify: true})))
	expect(t, "created", must(stream.Recv()).Created, true)
	for range 3 {
		for revision, reached := writer.put(ctx, "other", "", 0), int64(0); reached < revision; {
			r := must(stream.Recv())
			if reached = r.Header.Revision; r.WatchId != 2 || len(r.Events) > 0 || r.Canceled || reached > revision {
				t.Fatalf("at revision %d came %s", revision, shown{r})
			}
		}
	}
}

// Other clients than this one stop the flow of a stream that their program does not read.
func TestStreamsMayPauseForLongerThanOtherCallers(t *testing.T) {
	ctx := begin(t)
	gateway := sharedCluster().startGateway(t, newPrefix(t))
	window := grpc.WithStaticStreamWindowSize(64 << 10)
	conn := must(grpc.NewClient("passthrough:///"+strings.TrimPrefix(gateway.url, "http://"), window,
		grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer conn.Close()
	stream, _ := (&server{WatchClient: pb.NewWatchClient(conn)}).watch(ctx, &pb.WatchCreateRequest{Key: everything, RangeEnd: everything})
	const puts = 60
	for number := range puts {
		gateway.put(ctx, fmt.Sprint("key", number), strings.Repeat("v", 100_000), 0)
	}
	chunks := must(pb.NewKVClient(conn).RangeStream(ctx, &pb.RangeRequest{Key: everything, RangeEnd: everything}))
	// A connection whose other responses stay unread is closed after 10 to 20 seconds.
	time.Sleep(22 * time.Second)
	for events := 0; events < puts; {
		response, err := stream.Recv()
		if err != nil {
			t.Fatalf("after %d events: %v", events, err)
		}
		events += len(response.Events)
	}
	for keys := 0; keys < puts; {
		keys += len(must(chunks.Recv()).RangeResponse.Kvs)
	}
}
