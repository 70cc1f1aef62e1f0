// The items, which are the keys that most rows use. A trial that changes items restores them.

package main

import (
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"slices"

	etcd "go.etcd.io/etcd/client/v3"
)

const (
	itemPrefix = "item/"
	itemsEnd   = "item0"
	itemBytes  = 256
	// By default, a transaction of etcd may have 128 operations.
	batchKeys   = 100
	fillCallers = 8
)

type pair struct{ key, value string }

var items []pair

// Values are parts of this random text, which the servers can hardly compress and a command line can carry.
var text string

func makeItems() {
	random := make([]byte, 24<<20)
	must(rand.NewChaCha8([32]byte{}).Read(random))
	text = base64.RawStdEncoding.EncodeToString(random)
	items = numbered(itemPrefix, settings.Size, itemBytes, 0)
}

// numbered returns pairs with ascending keys. Each generation has other values.
func numbered(prefix string, count, valueBytes, generation int) []pair {
	pairs := make([]pair, count)
	for number := range pairs {
		offset := (number*valueBytes + generation*1009) % (len(text) - valueBytes)
		pairs[number] = pair{fmt.Sprintf("%s%08d", prefix, number), text[offset : offset+valueBytes]}
	}
	return pairs
}

// changed returns the same keys with other values.
func changed(pairs []pair) []pair {
	return mapped(pairs, func(p pair) pair { return pair{p.key, p.value[1:] + "."} })
}

func keysOf(pairs []pair) []string {
	return mapped(pairs, func(p pair) string { return p.key })
}

func withoutValues(pairs []pair) []pair {
	return mapped(pairs, func(p pair) pair { return pair{key: p.key} })
}

func reversed(pairs []pair) []pair {
	pairs = slices.Clone(pairs)
	slices.Reverse(pairs)
	return pairs
}

func mapped[From, To any](list []From, convert func(From) To) []To {
	converted := make([]To, len(list))
	for index, element := range list {
		converted[index] = convert(element)
	}
	return converted
}

// bounds returns the smallest range that has these ascending pairs.
func bounds(pairs []pair) (start, end string) {
	return pairs[0].key, pairs[len(pairs)-1].key + "!"
}

// share returns the size divided by this number, but at least 1.
func share(divisor int) int {
	return max(settings.Size/divisor, 1)
}

func (s *side) anyItem() pair {
	return s.adjacentItems(1)[0]
}

func (s *side) adjacentItems(count int) []pair {
	first := s.random.IntN(len(items) - count + 1)
	return items[first : first+count]
}

// scatteredItems returns one item from each of so many equal parts.
func (s *side) scatteredItems(count int) []pair {
	pairs, step := make([]pair, count), len(items)/count
	for part := range pairs {
		pairs[part] = items[part*step+s.random.IntN(step)]
	}
	return pairs
}

// mostOf leaves out up to 2 % at each end, so that no cache has seen the range.
func (s *side) mostOf(pairs []pair) []pair {
	margin := len(pairs)/50 + 1
	return pairs[s.random.IntN(margin) : len(pairs)-s.random.IntN(margin)]
}

func inBatches(pairs []pair, write func(batch []pair)) {
	batches := slices.Collect(slices.Chunk(pairs, batchKeys))
	inParallel(fillCallers, len(batches), func(number int) { write(batches[number]) })
}

// fill writes pairs, and ages them if the settings ask for that: each is overwritten once, and every second is followed
// by a deleted key.
func fill(db store, pairs []pair) {
	if settings.IsAged {
		var deleted []pair
		for two := range slices.Chunk(pairs, 2) {
			deleted = append(deleted, pair{two[0].key + "-deleted", two[0].value})
		}
		inBatches(changed(pairs), db.put)
		inBatches(deleted, db.put)
		inBatches(deleted, func(batch []pair) { db.remove(keysOf(batch)) })
	}
	inBatches(pairs, db.put)
	if history, isEtcd := db.(etcdStore); isEtcd && settings.IsAged {
		history.compact(etcd.WithCompactPhysical())
	}
}

func requirePairs(actual, expected []pair) {
	requireEqual("the number of keys", len(actual), len(expected))
	for index := range actual {
		if actual[index] != expected[index] {
			requireEqual("a pair", actual[index], expected[index])
		}
	}
}
