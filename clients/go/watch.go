// Watches, which resume at another endpoint after the last whole commit.

package flotilla

import (
	"context"
	"iter"
	"time"

	"flotilla.invalid/flotilla/internal/keyspb"
	"google.golang.org/grpc"
)

// A server sends a message at least every ten seconds, so a stream that is silent for this long is broken.
const silenceMax = 25 * time.Second

// A Change is a row that a commit has written or deleted.
type Change struct {
	Row
	Deleted bool
}

// A Batch has the changes of whole commits, in commit order.
type Batch struct {
	Changes []Change
	// All changes up to this snapshot have been yielded. A watch after it goes on exactly there.
	At string
}

// Watch yields every change of the range after a snapshot, once. If that "at" is empty, it begins now.
//
// A batch without changes comes at once and then at least every ten seconds, so that a caller can store its position.
// Unless the loop is left, the last element is an error: [ErrTooOld], [ErrRefused], the context's error, or
// [ErrUnavailable] if no endpoint has answered for the timeout.
func (db *DB) Watch(ctx context.Context, keys Range, after string) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		if err := keys.check(); err != nil {
			yield(Batch{}, err)
			return
		}
		request := &keyspb.WatchRequest{Range: keys.message(), After: sendable(after)}
		var pauses backoff
		for {
			var stream *watchStream
			failure := db.retry(ctx, db.deadline(), func(attempt context.Context, endpoint int32) (failure *Error) {
				stream, failure = db.openWatch(ctx, attempt, endpoint, request)
				return failure
			})
			if failure == nil {
				if failure = stream.follow(request, yield); failure == nil {
					return
				}
				if failure.Kind == ErrUnavailable && ctx.Err() == nil {
					db.leave(stream.endpoint)
					// Without a pause, streams that fail after their first message would be opened in a tight loop.
					pauses.wait(ctx, db.deadline())
					continue
				}
			}
			if err := ctx.Err(); err != nil {
				yield(Batch{}, err)
			} else {
				yield(Batch{}, failure)
			}
			return
		}
	}
}

type watchStream struct {
	grpc.ClientStream
	endpoint   int32
	connection *grpc.ClientConn
	cancel     context.CancelFunc
	// The message that was received last.
	message keyspb.WatchResponse
}

// openWatch waits for the first message until the attempt ends. Afterwards only ctx ends the stream.
func (db *DB) openWatch(
	ctx, attempt context.Context, endpoint int32, request *keyspb.WatchRequest,
) (*watchStream, *Error) {
	ctx, cancel := context.WithCancel(ctx)
	defer context.AfterFunc(attempt, cancel)()
	stream := &watchStream{endpoint: endpoint, connection: db.connections[endpoint], cancel: cancel}
	var err error
	stream.ClientStream, err = stream.connection.NewStream(ctx, &watchCall, "/flotilla.v1.Keys/Watch")
	if err == nil {
		// For a call with one request, this also closes the sending side.
		err = stream.SendMsg(request)
	}
	if err == nil {
		err = stream.RecvMsg(&stream.message)
	}
	if err != nil {
		cancel()
		if attempt.Err() != nil {
			err = attempt.Err()
		}
	}
	return stream, failureOf(err, stream.connection, nil)
}

var watchCall = grpc.StreamDesc{ServerStreams: true}

// follow yields batches, and advances the request past them. It returns nil if the caller has left its loop.
func (s *watchStream) follow(request *keyspb.WatchRequest, yield func(Batch, error) bool) *Error {
	defer s.cancel()
	var changes []Change
	for {
		for _, row := range s.message.Changes {
			changes = append(changes, Change{rowOf(row), row.Value == nil})
		}
		if at := s.message.At; at != "" {
			if !yield(Batch{changes, at}, nil) {
				return nil
			}
			request.After, changes = at, nil
		}
		// The time that the caller takes for a batch does not count as silence.
		silence := time.AfterFunc(silenceMax, s.cancel)
		err := s.RecvMsg(&s.message)
		silence.Stop()
		if err != nil {
			return failureOf(err, s.connection, nil)
		}
	}
}
