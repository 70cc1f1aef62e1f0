// Gets and scans, at the present or at a snapshot.

package flotilla

import (
	"context"
	"iter"
	"math"
	"slices"
	"strings"
	"time"

	"flotilla.invalid/flotilla/internal/keyspb"
)

const (
	pageRows = 1_000
	// The server's limit for the ranges of one request.
	rangesMax = 10_000
)

// A Row is a key with its value.
type Row struct {
	Key string
	// Value is nil with [KeysOnly].
	Value []byte
	// Version is the timestamp of the commit that wrote the row. It is 0 for a transaction's own write.
	Version uint64
}

func rowOf(message *keyspb.Row) Row {
	return Row{string(message.Key), message.Value, message.Version}
}

// A ScanOption changes what a scan yields.
type ScanOption func(*scanSettings)

type scanSettings struct {
	limit             int
	reverse, keysOnly bool
}

// Limit ends a scan after this many rows.
func Limit(rows int) ScanOption { return func(s *scanSettings) { s.limit = rows } }

// Reverse begins a scan at the end of its range.
func Reverse() ScanOption { return func(s *scanSettings) { s.reverse = true } }

// KeysOnly leaves the values out.
func KeysOnly() ScanOption { return func(s *scanSettings) { s.keysOnly = true } }

func scanSettingsOf(options []ScanOption) scanSettings {
	chosen := scanSettings{limit: math.MaxInt}
	for _, option := range options {
		option(&chosen)
	}
	return chosen
}

// A Snapshot reads the keys as they were at one time. It holds no resources, and lasts ten minutes by default.
type Snapshot struct {
	// At names the snapshot.
	At string
	db *DB
}

// Snapshot returns a snapshot of the present.
func (db *DB) Snapshot(ctx context.Context) (Snapshot, error) {
	page, err := db.read(ctx, &keyspb.ReadRequest{})
	return db.SnapshotAt(page.GetAt()), err
}

// SnapshotAt returns the snapshot that the "at" of an earlier result names. If that is empty, each call reads anew.
func (db *DB) SnapshotAt(at string) Snapshot {
	return Snapshot{at, db}
}

// Get returns the row of a key, and whether there is one.
func (db *DB) Get(ctx context.Context, key string) (row Row, found bool, err error) {
	return get(ctx, db, key)
}

// GetMany returns the rows of those keys that exist, in the order of the keys and at one snapshot.
func (db *DB) GetMany(ctx context.Context, keys ...string) ([]Row, error) {
	return getMany(ctx, db, keys)
}

// Scan yields the rows of a range in the order of their keys, all at one snapshot. An error is its last element.
func (db *DB) Scan(ctx context.Context, keys Range, options ...ScanOption) iter.Seq2[Row, error] {
	return db.SnapshotAt("").Scan(ctx, keys, options...)
}

// Get is like [DB.Get].
func (s Snapshot) Get(ctx context.Context, key string) (row Row, found bool, err error) {
	return get(ctx, s, key)
}

// GetMany is like [DB.GetMany].
func (s Snapshot) GetMany(ctx context.Context, keys ...string) ([]Row, error) {
	return getMany(ctx, s, keys)
}

// Scan is like [DB.Scan].
func (s Snapshot) Scan(ctx context.Context, keys Range, options ...ScanOption) iter.Seq2[Row, error] {
	chosen := scanSettingsOf(options)
	return limited(keys, chosen.limit, scan(ctx, s, keys, chosen))
}

// A reader fetches a page. If the request has no snapshot, the reader chooses it.
type reader interface {
	read(context.Context, *keyspb.ReadRequest) (*keyspb.ReadResponse, error)
}

func (s Snapshot) read(ctx context.Context, request *keyspb.ReadRequest) (*keyspb.ReadResponse, error) {
	if request.At == "" {
		request.At = sendable(s.At)
	}
	return s.db.read(ctx, request)
}

// sendable lets the server refuse an "at" that is not UTF-8. gRPC would fail to encode it, with the same status as for
// a stream that was reset, and the call would be repeated until its timeout.
func sendable(at string) string {
	return strings.ToValidUTF8(at, "?")
}

func (db *DB) read(ctx context.Context, request *keyspb.ReadRequest) (*keyspb.ReadResponse, error) {
	return db.readUntil(ctx, db.deadline(), request)
}

func (db *DB) readUntil(
	ctx context.Context, deadline time.Time, request *keyspb.ReadRequest,
) (*keyspb.ReadResponse, error) {
	began, page := time.Now(), &keyspb.ReadResponse{}
	failure := db.retry(ctx, deadline, func(ctx context.Context, endpoint int32) *Error {
		connection := db.connections[endpoint]
		return failureOf(connection.Invoke(ctx, "/flotilla.v1.Keys/Read", request, page), connection, nil)
	})
	if failure != nil {
		return nil, failure
	}
	if request.At == "" {
		db.recent.observe(page.At, began)
	}
	return page, nil
}

func get(ctx context.Context, from reader, key string) (Row, bool, error) {
	request := &keyspb.ReadRequest{Ranges: []*keyspb.Range{keyMessage(key)}}
	for len(request.Ranges) > 0 {
		page, err := from.read(ctx, request)
		if err != nil {
			return Row{}, false, err
		}
		if len(page.Rows) > 0 {
			return Row{key, page.Rows[0].Value, page.Rows[0].Version}, true, nil
		}
		request.Ranges, request.At = page.Rest, page.At
	}
	return Row{}, false, nil
}

func getMany(ctx context.Context, from reader, keys []string) ([]Row, error) {
	rows := make([]Row, 0, len(keys))
	request := &keyspb.ReadRequest{Limit: rangesMax}
	for chunk := range slices.Chunk(keys, rangesMax) {
		request.Ranges = make([]*keyspb.Range, len(chunk))
		for index, key := range chunk {
			request.Ranges[index] = keyMessage(key)
		}
		for len(request.Ranges) > 0 {
			page, err := from.read(ctx, request)
			if err != nil {
				return nil, err
			}
			for _, row := range page.Rows {
				rows = append(rows, rowOf(row))
			}
			request.Ranges, request.At = page.Rest, page.At
		}
	}
	return rows, nil
}

// scan yields all rows of the range. The limit only sizes the pages, because a transaction may hide some rows.
func scan(ctx context.Context, from reader, keys Range, chosen scanSettings) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		request := &keyspb.ReadRequest{
			Ranges:   []*keyspb.Range{keys.message()},
			Limit:    uint32(min(chosen.limit, pageRows)),
			Reverse:  chosen.reverse,
			KeysOnly: chosen.keysOnly,
		}
		for len(request.Ranges) > 0 {
			page, err := from.read(ctx, request)
			if err != nil {
				yield(Row{}, err)
				return
			}
			for _, row := range page.Rows {
				if !yield(rowOf(row), nil) {
					return
				}
			}
			request.Ranges, request.At, request.Limit = page.Rest, page.At, min(2*request.Limit, pageRows)
		}
	}
}

// limited ends a scan of the range after the limit. If either is invalid, it yields only an error.
func limited(keys Range, limit int, rows iter.Seq2[Row, error]) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		if err := keys.check(); err != nil {
			yield(Row{}, err)
		} else if limit < 0 {
			yield(Row{}, refused("the limit must not be negative"))
		} else if left := limit; left > 0 {
			rows(func(row Row, err error) bool {
				left--
				return yield(row, err) && left > 0
			})
		}
	}
}
