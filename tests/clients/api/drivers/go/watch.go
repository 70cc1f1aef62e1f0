// A watch that collects its batches in the background.

package main

import (
	"context"
	"strconv"
	"strings"
	"sync"

	"flotilla.invalid/flotilla"
)

type watch struct {
	cancel context.CancelFunc
	loop   sync.WaitGroup
	// Its lock guards the fields below.
	changed  *sync.Cond
	batches  []object
	hasBegun bool
	// The timestamp of the last batch.
	timestamp uint64
	err       error
}

func startWatch(db *flotilla.DB, r request) *watch {
	ctx, cancel := context.WithCancel(ctx)
	w := &watch{cancel: cancel, changed: sync.NewCond(new(sync.Mutex))}
	w.loop.Go(func() { db.Watch(ctx, r.keyRange(), r.After)(w.collect) })
	return w
}

func (w *watch) collect(batch flotilla.Batch, err error) bool {
	w.changed.L.Lock()
	defer w.changed.L.Unlock()
	defer w.changed.Broadcast()
	if w.err = err; err != nil {
		return true
	}
	var changes [][]any
	for _, change := range batch.Changes {
		row := withVersion(change.Row)
		if change.Deleted != (row[1] == nil) {
			panic("a change must have a value unless it is a deletion")
		}
		changes = append(changes, row)
	}
	w.batches = append(w.batches, object{"changes": changes, "at": batch.At})
	timestamp, _, _ := strings.Cut(batch.At, "@")
	w.hasBegun, w.timestamp = true, must(strconv.ParseUint(timestamp, 10, 64))
	return true
}

// waitUntil waits for a batch with this timestamp or a later one.
func (w *watch) waitUntil(timestamp uint64) error {
	w.changed.L.Lock()
	defer w.changed.L.Unlock()
	for !w.hasBegun || w.timestamp < timestamp {
		if w.err != nil {
			return w.err
		}
		w.changed.Wait()
	}
	return nil
}

// take returns the batches that it has not returned before.
func (w *watch) take() (batches []object) {
	w.changed.L.Lock()
	defer w.changed.L.Unlock()
	batches, w.batches = w.batches, nil
	return batches
}

// stop returns when the client has ended the loop. It does nothing for nil.
func (w *watch) stop() {
	if w != nil {
		w.cancel()
		w.loop.Wait()
	}
}
