// Shows a transaction its buffered writes in place of the stored rows.

package flotilla

import (
	"bytes"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
)

// A write is the effect of all buffered mutations on one key. The zero write has none.
type write struct {
	// The stored row does not matter: the key has the value below, or is deleted if that is nil.
	replaces bool
	value    []byte
	// These are added afterwards.
	amounts []int64
}

// apply returns the row as the transaction sees it. If the key is not found, the row has only the key.
func (w write) apply(row Row, found bool) (Row, bool, error) {
	if w.replaces {
		row, found = Row{Key: row.Key, Value: bytes.Clone(w.value)}, w.value != nil
	}
	if len(w.amounts) == 0 {
		return row, found, nil
	}
	var sum int64
	if found {
		var err error
		if sum, err = strconv.ParseInt(string(row.Value), 10, 64); err != nil {
			return Row{}, false, cannotAdd(row.Key, "its value is not a decimal integer of 64 bits")
		}
	}
	for _, amount := range w.amounts {
		if (sum+amount < sum) != (amount < 0) {
			return Row{}, false, cannotAdd(row.Key, "the sum exceeds 64 bits")
		}
		sum += amount
	}
	return Row{Key: row.Key, Value: strconv.AppendInt(nil, sum, 10)}, true, nil
}

func cannotAdd(key, reason string) error {
	return refused(fmt.Sprintf("cannot add to the key %q: %s", key, reason))
}

// An overlay has the writes of a transaction. The zero overlay has none.
type overlay struct {
	// These are newer than any deleted range that contains their key.
	keys    map[string]write
	deleted []Range
}

func (o *overlay) get(key string) write {
	if own, found := o.keys[key]; found {
		return own
	}
	return write{replaces: slices.ContainsFunc(o.deleted, func(keys Range) bool { return keys.contains(key) })}
}

func (o *overlay) set(key string, own write) {
	if o.keys == nil {
		o.keys = map[string]write{}
	}
	o.keys[key] = own
}

func (o *overlay) add(key string, amount int64) {
	own := o.get(key)
	own.amounts = append(own.amounts, amount)
	o.set(key, own)
}

func (o *overlay) deleteRange(keys Range) {
	maps.DeleteFunc(o.keys, func(key string, _ write) bool { return keys.contains(key) })
	o.deleted = append(o.deleted, keys)
}

// within returns a copy of the writes in a range, which later ones do not change.
func (o *overlay) within(keys Range) overlay {
	part := overlay{deleted: o.deleted}
	for key, own := range o.keys {
		if keys.contains(key) {
			part.set(key, own)
		}
	}
	return part
}

// merge applies the writes to the stored rows of a scan, and inserts the keys that only the overlay has.
func (o *overlay) merge(stored iter.Seq2[Row, error], chosen scanSettings) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		// emit reports whether the scan goes on.
		emit := func(row Row, found bool) bool {
			own := o.get(row.Key)
			if chosen.keysOnly && len(own.amounts) > 0 {
				// The key exists after an add, and the stored value is not at hand.
				return yield(Row{Key: row.Key}, nil)
			}
			row, found, err := own.apply(row, found)
			if chosen.keysOnly {
				row.Value = nil
			}
			return !found && err == nil || yield(row, err) && err == nil
		}
		pending := slices.Sorted(maps.Keys(o.keys))
		if chosen.reverse {
			slices.Reverse(pending)
		}
		for row, err := range stored {
			if err != nil {
				yield(Row{}, err)
				return
			}
			for len(pending) > 0 && (pending[0] == row.Key || (pending[0] < row.Key) != chosen.reverse) {
				if pending[0] != row.Key && !emit(Row{Key: pending[0]}, false) {
					return
				}
				pending = pending[1:]
			}
			if !emit(row, true) {
				return
			}
		}
		for _, key := range pending {
			if !emit(Row{Key: key}, false) {
				return
			}
		}
	}
}
