// Writes. Each commit has a random id, with which it takes effect once however often it is sent.

package flotilla

import (
	"context"
	"crypto/rand"
	"time"

	"flotilla.invalid/flotilla/internal/keyspb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// A Commit is the result of a write.
type Commit struct {
	// Version is that of all rows written. It is 0 for a transaction that wrote nothing.
	Version uint64
	// At names the first snapshot with these rows, or the one that was read if nothing was written.
	At string
}

// A Condition requires a key to have this version. With 0, the key must be absent.
type Condition struct {
	Key     string
	Version uint64
}

// A Mutation is one write of [DB.Commit].
type Mutation struct {
	message *keyspb.Mutation
	// The error with which the commit is refused.
	err error
}

// Put sets the value of a key. The value is not copied.
func Put(key string, value []byte) Mutation {
	put := &keyspb.Put{Key: []byte(key), Value: value}
	return Mutation{message: &keyspb.Mutation{Kind: &keyspb.Mutation_Put{Put: put}}}
}

// Delete removes a key, if it exists.
func Delete(key string) Mutation {
	return Mutation{message: &keyspb.Mutation{Kind: &keyspb.Mutation_Delete{Delete: keyMessage(key)}}}
}

// DeleteRange removes the keys of a range. A commit may have 10,000 keys in all.
func DeleteRange(keys Range) Mutation {
	return Mutation{&keyspb.Mutation{Kind: &keyspb.Mutation_Delete{Delete: keys.message()}}, keys.check()}
}

// Add adds to a value that is an integer in decimal text. An absent key counts as 0. Adds never conflict.
func Add(key string, amount int64) Mutation {
	add := &keyspb.Add{Key: []byte(key), Amount: amount}
	return Mutation{message: &keyspb.Mutation{Kind: &keyspb.Mutation_Add{Add: add}}}
}

// Put sets the value of a key.
func (db *DB) Put(ctx context.Context, key string, value []byte) (Commit, error) {
	return db.Commit(ctx, nil, Put(key, value))
}

// PutIf sets the value of a key that has this version, or with 0 is absent. Else it fails with [ErrConditionFailed].
func (db *DB) PutIf(ctx context.Context, key string, value []byte, version uint64) (Commit, error) {
	return db.Commit(ctx, []Condition{{key, version}}, Put(key, value))
}

// Delete removes a key, if it exists.
func (db *DB) Delete(ctx context.Context, key string) (Commit, error) {
	return db.Commit(ctx, nil, Delete(key))
}

// DeleteIf removes a key that has this version. Else it fails with [ErrConditionFailed].
func (db *DB) DeleteIf(ctx context.Context, key string, version uint64) (Commit, error) {
	return db.Commit(ctx, []Condition{{key, version}}, Delete(key))
}

// DeleteRange commits a [DeleteRange].
func (db *DB) DeleteRange(ctx context.Context, keys Range) (Commit, error) {
	return db.Commit(ctx, nil, DeleteRange(keys))
}

// Add commits an [Add]. To learn the sum, get the key at the commit's snapshot.
func (db *DB) Add(ctx context.Context, key string, amount int64) (Commit, error) {
	return db.Commit(ctx, nil, Add(key, amount))
}

// Commit applies all mutations in order, or none. If a condition is false, it fails with [ErrConditionFailed].
func (db *DB) Commit(ctx context.Context, conditions []Condition, mutations ...Mutation) (Commit, error) {
	request := &keyspb.CommitRequest{
		Conditions: make([]*keyspb.Condition, len(conditions)),
		Mutations:  make([]*keyspb.Mutation, len(mutations)),
	}
	for index, condition := range conditions {
		request.Conditions[index] = &keyspb.Condition{Key: []byte(condition.Key), Version: condition.Version}
	}
	for index, mutation := range mutations {
		if mutation.err != nil {
			return Commit{}, mutation.err
		}
		request.Mutations[index] = mutation.message
	}
	return db.commitWithoutReads(ctx, request)
}

// commitWithoutReads chooses the request's snapshot. Nothing depends on that, so another is taken if it is refused.
func (db *DB) commitWithoutReads(ctx context.Context, request *keyspb.CommitRequest) (Commit, error) {
	var pauses backoff
	deadline := db.deadline()
	for request.At = db.recent.get(); ; request.At = "" {
		if request.At == "" {
			page, err := db.readUntil(ctx, deadline, &keyspb.ReadRequest{})
			if err != nil {
				return Commit{}, err
			}
			request.At = page.At
		}
		commit, failure := db.send(ctx, deadline, request)
		if failure == nil {
			return commit, nil
		}
		if failure.Kind != ErrConflict && failure.Kind != ErrTooOld {
			return Commit{}, failure
		}
		if !pauses.wait(ctx, deadline) {
			failure.cause = ctx.Err()
			return Commit{}, failure
		}
	}
}

// send gives the request a new id, and sends identical copies until one gets an answer.
func (db *DB) send(ctx context.Context, deadline time.Time, request *keyspb.CommitRequest) (Commit, *Error) {
	request.Id = rand.Text()
	began, mayTakeEffect := time.Now(), false
	// One allocation holds all that gRPC fills in.
	var call struct {
		response keyspb.CommitResponse
		trailer  metadata.MD
		peer     peer.Peer
	}
	failure := db.retry(ctx, deadline, func(ctx context.Context, endpoint int32) *Error {
		connection := db.connections[endpoint]
		call.trailer, call.peer = nil, peer.Peer{}
		err := connection.Invoke(ctx, "/flotilla.v1.Keys/Commit", request, &call.response,
			grpc.Trailer(&call.trailer), grpc.Peer(&call.peer))
		failure := failureOf(err, connection, call.trailer)
		// gRPC names the peer only if it has opened a stream, without which nothing was sent.
		hasArrived := call.peer.Addr != nil
		if failure != nil && failure.Kind == ErrUnavailable && hasArrived && call.trailer[notWrittenTrailer] == nil {
			mayTakeEffect = true
		}
		return failure
	})
	if failure == nil {
		db.recent.observe(call.response.At, began)
		return Commit{call.response.Version, call.response.At}, nil
	}
	// The server gives these two answers only if no copy has taken effect, and none can.
	if mayTakeEffect && failure.Kind != ErrConflict && failure.Kind != ErrConditionFailed {
		failure.Kind = ErrUnknownOutcome
	}
	return Commit{}, failure
}
