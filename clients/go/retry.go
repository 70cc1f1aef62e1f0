// Repeats a call at one endpoint after the other, and decides what its status means.

package flotilla

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// A paused node neither answers nor closes its connections, so each attempt has a timeout of its own.
	firstAttemptTimeout = 2 * time.Second
	firstBackoff        = 4 * time.Millisecond
	backoffMax          = 500 * time.Millisecond
	keyTrailer          = "flotilla-key-bin"
	// A node says with this trailer that the copy of a commit which it has received never takes effect.
	notWrittenTrailer = "flotilla-not-written"
)

// A backoff makes random pauses whose upper bound doubles.
type backoff struct{ bound time.Duration }

// wait pauses, and reports whether there is time for another attempt.
func (b *backoff) wait(ctx context.Context, deadline time.Time) bool {
	b.bound = min(max(2*b.bound, firstBackoff), backoffMax)
	select {
	case <-time.After(min(rand.N(b.bound), time.Until(deadline))):
		return ctx.Err() == nil && time.Now().Before(deadline)
	case <-ctx.Done():
		return false
	}
}

func (db *DB) deadline() time.Time {
	return time.Now().Add(db.timeout)
}

// retry makes attempts until one succeeds or fails in a way that another endpoint would not change.
// At the deadline, the error is of the kind ErrUnavailable.
func (db *DB) retry(ctx context.Context, deadline time.Time, attempt func(context.Context, int32) *Error) *Error {
	var pauses backoff
	var reported *Error
	timeout := firstAttemptTimeout
	for {
		endpoint := db.current.Load()
		limited, cancel := context.WithTimeout(ctx, min(timeout, time.Until(deadline)))
		failure := attempt(limited, endpoint)
		timedOut := failure != nil && hasExpired(limited)
		cancel()
		if failure == nil || failure.Kind != ErrUnavailable {
			return failure
		}
		if ctx.Err() != context.Canceled {
			db.leave(endpoint)
		}
		if timedOut {
			timeout *= 2
		}
		// A timeout says less about the cause than an earlier failure does.
		if reported == nil || !timedOut {
			reported = failure
		}
		if db.closed.Load() || !pauses.wait(ctx, deadline) {
			reported.cause = ctx.Err()
			return reported
		}
	}
}

// hasExpired compares the time, because gRPC may end a call at its deadline before the context's timer has fired.
func hasExpired(ctx context.Context) bool {
	deadline, _ := ctx.Deadline()
	return !time.Now().Before(deadline)
}

// leave moves to the next endpoint, unless another call has already done so.
func (db *DB) leave(endpoint int32) {
	db.current.CompareAndSwap(endpoint, (endpoint+1)%int32(len(db.connections)))
}

// failureOf translates an error of gRPC. It returns nil for nil.
func failureOf(err error, connection *grpc.ClientConn, trailer metadata.MD) *Error {
	if err == nil {
		return nil
	}
	answer := status.Convert(err)
	failure := &Error{Message: answer.Message()}
	switch answer.Code() {
	case codes.Aborted:
		failure.Kind = ErrConflict
	case codes.FailedPrecondition:
		failure.Kind = ErrConditionFailed
	case codes.OutOfRange:
		failure.Kind = ErrTooOld
	case codes.InvalidArgument, codes.PermissionDenied, codes.Unauthenticated, codes.Unimplemented:
		failure.Kind = ErrRefused
	default:
		// This includes INTERNAL and CANCELLED, which gRPC also reports for a stream that was reset.
		failure.Kind = ErrUnavailable
		failure.Message = connection.Target()[len(scheme):] + ": " + failure.Message
	}
	if keys := trailer[keyTrailer]; len(keys) > 0 {
		failure.Key = keys[0]
	}
	return failure
}
