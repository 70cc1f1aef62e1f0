// Transactions. They read at one snapshot, and commit their writes if all that they have read is unchanged.

package flotilla

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"runtime"
	"sync"

	"flotilla.invalid/flotilla/internal/keyspb"
)

var errPanicked = errors.New("flotilla: the function of the transaction has panicked")

// A Tx is one run of the function of [DB.Transact]. Its reads see its own writes.
//
// It is safe for concurrent use. A read that ends after the function has returned fails with [ErrRefused]. A write at
// that time is dropped if the run has failed. Otherwise it panics, because the commit lacks it.
type Tx struct {
	db *DB

	// The first read holds this mutex until it has its snapshot.
	atMutex sync.Mutex
	at      string

	mutex    sync.Mutex
	hasEnded bool
	// The gets and the loops over scans that have not ended.
	openReads int
	keysRead  map[string]struct{}
	scanned   []*Range
	mutations []*keyspb.Mutation
	writes    overlay
	// The first reason not to commit.
	failure error
}

// Transact runs the function as a serializable transaction. If that returns an error, nothing is written, and Transact
// returns the same error. The function must wait for its goroutines. If it returns nil while one of them is reading,
// nothing is written either, and the error is [ErrRefused].
//
// After a conflict the function runs again, so it should have no other effects. Once the timeout has passed, a conflict
// ends Transact with [ErrConflict]. The timeout does not interrupt the function: each of its calls has its own.
func (db *DB) Transact(ctx context.Context, function func(tx *Tx) error) (Commit, error) {
	var pauses backoff
	deadline := db.deadline()
	for {
		tx := &Tx{db: db, keysRead: map[string]struct{}{}}
		if err := tx.run(function); err != nil {
			return Commit{}, err
		}
		commit, err := tx.commit(ctx)
		if failure, _ := errors.AsType[*Error](err); failure == nil || failure.Kind != ErrConflict {
			return commit, err
		} else if !pauses.wait(ctx, deadline) {
			failure.cause = ctx.Err()
			return Commit{}, failure
		}
	}
}

func (tx *Tx) run(function func(tx *Tx) error) (err error) {
	// This error remains if the function panics.
	err = errPanicked
	defer func() { err = tx.end(err) }()
	if err := function(tx); err != nil {
		return err
	}
	// A goroutine that the function has just started gets its turn, so that its read is seen.
	runtime.Gosched()
	return nil
}

// end notes the function's result. It returns the reason not to commit, if there is one.
func (tx *Tx) end(result error) error {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	tx.hasEnded = true
	if result != nil {
		tx.failure = result
	} else if tx.failure == nil && tx.openReads > 0 {
		tx.failure = refused("the function of a transaction has returned during one of its reads: wait for all of them")
	}
	return tx.failure
}

func (tx *Tx) commit(ctx context.Context) (Commit, error) {
	tx.atMutex.Lock()
	defer tx.atMutex.Unlock()
	if len(tx.mutations) == 0 {
		if tx.at != "" {
			return Commit{At: tx.at}, nil
		}
		snapshot, err := tx.db.Snapshot(ctx)
		return Commit{At: snapshot.At}, err
	}
	request := &keyspb.CommitRequest{At: tx.at, Mutations: tx.mutations}
	request.Reads = make([]*keyspb.Range, 0, len(tx.keysRead)+len(tx.scanned))
	for key := range tx.keysRead {
		request.Reads = append(request.Reads, keyMessage(key))
	}
	for _, keys := range tx.scanned {
		request.Reads = append(request.Reads, keys.message())
	}
	if len(request.Reads) == 0 {
		return tx.db.commitWithoutReads(ctx, request)
	}
	commit, failure := tx.db.send(ctx, tx.db.deadline(), request)
	if failure != nil {
		return Commit{}, failure
	}
	return commit, nil
}

// update calls the function with the mutex held, unless the run has ended.
func (tx *Tx) update(function func()) error {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	if tx.hasEnded {
		return refused("the transaction has ended: wait for all its reads within its function")
	}
	function()
	return nil
}

// openRead begins a read with a call of the function. Unless it fails, the caller must call closeRead.
func (tx *Tx) openRead(function func()) error {
	return tx.update(func() {
		tx.openReads++
		function()
	})
}

func (tx *Tx) closeRead() {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	tx.openReads--
}

func (tx *Tx) read(ctx context.Context, request *keyspb.ReadRequest) (*keyspb.ReadResponse, error) {
	tx.atMutex.Lock()
	if request.At = tx.at; request.At != "" {
		tx.atMutex.Unlock()
		return tx.db.read(ctx, request)
	}
	defer tx.atMutex.Unlock()
	page, err := tx.db.read(ctx, request)
	tx.at = page.GetAt()
	return page, err
}

// Put buffers a [Put] with a copy of the value.
func (tx *Tx) Put(key string, value []byte) {
	value = append([]byte{}, value...)
	tx.buffer(Put(key, value), func() { tx.writes.set(key, write{replaces: true, value: value}) })
}

// Delete buffers a [Delete].
func (tx *Tx) Delete(key string) {
	tx.buffer(Delete(key), func() { tx.writes.set(key, write{replaces: true}) })
}

// DeleteRange buffers a [DeleteRange]. If the range is invalid, [DB.Transact] writes nothing and returns the error.
func (tx *Tx) DeleteRange(keys Range) {
	tx.buffer(DeleteRange(keys), func() { tx.writes.deleteRange(keys) })
}

// Add buffers an [Add]. It causes no conflict unless the transaction also reads the key.
func (tx *Tx) Add(key string, amount int64) {
	tx.buffer(Add(key, amount), func() { tx.writes.add(key, amount) })
}

func (tx *Tx) buffer(mutation Mutation, addToOverlay func()) {
	late := tx.update(func() {
		tx.mutations = append(tx.mutations, mutation.message)
		tx.failure = cmp.Or(tx.failure, mutation.err)
		addToOverlay()
	})
	// The failure does not change after the end.
	if late != nil && tx.failure == nil {
		panic("flotilla: a Tx was written to after its function had returned nil")
	}
}

// Get is like [DB.Get].
func (tx *Tx) Get(ctx context.Context, key string) (row Row, found bool, err error) {
	rows, err := tx.GetMany(ctx, key)
	if len(rows) == 0 {
		return Row{}, false, err
	}
	return rows[0], true, nil
}

// GetMany is like [DB.GetMany].
func (tx *Tx) GetMany(ctx context.Context, keys ...string) ([]Row, error) {
	writes, needed := make([]write, len(keys)), make([]string, 0, len(keys))
	err := tx.openRead(func() {
		for index, key := range keys {
			if writes[index] = tx.writes.get(key); !writes[index].replaces {
				needed = append(needed, key)
			}
		}
	})
	if err != nil {
		return nil, err
	}
	defer tx.closeRead()
	stored, err := getMany(ctx, tx, needed)
	if err != nil {
		return nil, err
	}
	err = tx.update(func() {
		for _, key := range needed {
			tx.keysRead[key] = struct{}{}
		}
	})
	if err != nil {
		return nil, err
	}
	rows := make([]Row, 0, len(keys))
	for index, key := range keys {
		row, found := Row{Key: key}, len(stored) > 0 && stored[0].Key == key
		if found {
			row, stored = stored[0], stored[1:]
		}
		if row, found, err = writes[index].apply(row, found); err != nil {
			return nil, err
		} else if found {
			rows = append(rows, row)
		}
	}
	return rows, nil
}

// Scan is like [DB.Scan]. It sees the writes that were buffered before the loop began.
//
// If the loop ends early, only changes up to its last row cause a conflict.
func (tx *Tx) Scan(ctx context.Context, keys Range, options ...ScanOption) iter.Seq2[Row, error] {
	chosen := scanSettingsOf(options)
	return limited(keys, chosen.limit, func(yield func(Row, error) bool) {
		var writes overlay
		if err := tx.openRead(func() { writes = tx.writes.within(keys) }); err != nil {
			yield(Row{}, err)
			return
		}
		defer tx.closeRead()
		var consumed *Range
		consume := func(part Range) error {
			return tx.update(func() {
				if consumed == nil {
					consumed = new(Range)
					tx.scanned = append(tx.scanned, consumed)
				}
				*consumed = part
			})
		}
		for row, err := range writes.merge(scan(ctx, tx, keys, chosen), chosen) {
			if err == nil && chosen.reverse {
				err = consume(span(row.Key, keys.end))
			} else if err == nil {
				err = consume(span(keys.start, successor(row.Key)))
			}
			if err != nil {
				yield(Row{}, err)
				return
			}
			if !yield(row, nil) {
				return
			}
		}
		if err := consume(keys); err != nil {
			yield(Row{}, err)
		}
	})
}
