// The loads, and the checks of their results. A load does the same work on all systems.

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"time"
)

const (
	largeBytes   = 10 << 10
	pageRows     = 1000
	watchedKeys  = 1000
	firstBalance = 1000
)

// "cas" is a compare-and-set.
var keysLoads = []load{
	{operation: "get", callers: 1, prepare: getsOf(smallPairs), isHeadline: true},
	{operation: "get", callers: 64, prepare: getsOf(smallPairs), isHeadline: true},
	{operation: "get", callers: 256, prepare: getsOf(smallPairs), isHeadline: true},
	{operation: "get", callers: 64, variant: "one-client", prepare: getsOf(smallPairs), connections: oneClient},
	{operation: "get", callers: 64, variant: "own-clients", prepare: getsOf(smallPairs), connections: ownClients},
	{operation: "page", callers: 1, prepare: pages},
	{operation: "page", callers: 64, prepare: pages},
	{operation: "put", callers: 1, prepare: putsOf(smallPairs), isHeadline: true},
	{operation: "put", callers: 64, prepare: putsOf(smallPairs), isHeadline: true},
	{operation: "put", callers: 256, prepare: putsOf(smallPairs), isHeadline: true},
	{operation: "put", callers: 64, variant: "one-client", prepare: putsOf(smallPairs), connections: oneClient},
	{operation: "put", callers: 64, variant: "own-clients", prepare: putsOf(smallPairs), connections: ownClients},
	{operation: "put", callers: 1, variant: "1000-watches", prepare: watchedPuts},
	{operation: "put", callers: 64, variant: "1000-watches", prepare: watchedPuts},
	{operation: "cas", callers: 1, prepare: conditionalPuts},
	{operation: "cas", callers: 64, prepare: conditionalPuts, isHeadline: true},
	{operation: "cas", callers: 256, prepare: conditionalPuts, isHeadline: true},
	{operation: "add", callers: 64, prepare: adds, isHeadline: true},
	{operation: "transfer", callers: 1, prepare: transfers(1)},
	{operation: "transfer", callers: 64, prepare: transfers(1), isHeadline: true},
	{operation: "transfer", callers: 256, prepare: transfers(1)},
	{operation: "transfer", callers: 1, variant: "4-regions", prepare: transfers(4)},
	{operation: "transfer", callers: 256, variant: "4-regions", prepare: transfers(4)},
	{operation: "get", callers: 1, variant: "10-kib", prepare: getsOf(largePairs)},
	{operation: "get", callers: 64, variant: "10-kib", prepare: getsOf(largePairs)},
	{operation: "put", callers: 1, variant: "10-kib", prepare: putsOf(largePairs)},
	{operation: "put", callers: 64, variant: "10-kib", prepare: putsOf(largePairs)},
	{operation: "put", callers: 256, variant: "32-regions", prepare: putsOf(pairsInRegions(32))},
}

var basicLoads = []load{
	{operation: "get", callers: 256, prepare: getsOf(smallPairs)},
	{operation: "put", callers: 256, prepare: putsOf(smallPairs)},
}

var txnLoads = slices.Concat(basicLoads, []load{
	{operation: "transfer", callers: 64, prepare: transfers(1), isHeadline: true},
})

// A source returns ascending pairs that the cluster has. Loads share them, so one that writes keeps them up to date.
type source func(r *loadRun) []pair

func smallPairs(r *loadRun) []pair {
	return r.sharedPairs("small", settings.Size, itemBytes)
}

func largePairs(r *loadRun) []pair {
	return r.sharedPairs("large", share(10), largeBytes)
}

func pairsInRegions(regions int) source {
	return func(r *loadRun) []pair {
		pairs := r.sharedPairs(fmt.Sprint(regions, "-regions"), settings.Size, itemBytes)
		r.split(pairs, regions)
		return pairs
	}
}

func (r *loadRun) sharedPairs(name string, count, valueBytes int) []pair {
	prefix := fmt.Sprintf("load/%s/%s/", r.api, name)
	return r.fixture(prefix, func() []pair {
		pairs := numbered(prefix, count, valueBytes, 0)
		fill(r.clients[0], pairs)
		return pairs
	})
}

// split spreads transactional pairs evenly over new regions. The scheduler leaves new regions as they are for a minute.
func (r *loadRun) split(pairs []pair, regions int) {
	if r.IsFlotilla {
		for region := range regions {
			r.execute("region", "split", "--txn", pairs[region*len(pairs)/regions].key)
		}
	}
}

func (r *loadRun) requireStored(pairs []pair) {
	start, end := bounds(pairs)
	requirePairs(r.clients[0].scan(query{start: start, end: end})(), pairs)
}

// nextWrite gives a new value to one of a caller's own pairs, and returns its index. No other caller writes that pair,
// so its last value is known, and no transactions conflict.
func (r *loadRun) nextWrite(pairs []pair, caller int) int {
	index := rand.N(len(pairs)/r.callers)*r.callers + caller
	length := len(pairs[index].value)
	pairs[index].value = text[rand.N(len(text)-length):][:length]
	return index
}

func getsOf(data source) func(*loadRun) workload {
	return func(r *loadRun) workload {
		pairs := data(r)
		return workload{func(db store, _ int) {
			wanted := pairs[rand.N(len(pairs)):][:1]
			requirePairs(db.get(keysOf(wanted))(), wanted)
		}, func() {}}
	}
}

// A page's range ends with its last row, because etcd would count all keys behind it.
func pages(r *loadRun) workload {
	pairs := smallPairs(r)
	return workload{func(db store, _ int) {
		page := pairs[rand.N(len(pairs)-pageRows+1):][:pageRows]
		start, end := bounds(page)
		requirePairs(db.scan(query{start: start, end: end, limit: pageRows})(), page)
	}, func() {}}
}

func putsOf(data source) func(*loadRun) workload {
	return func(r *loadRun) workload { return r.puts(data(r)) }
}

func (r *loadRun) puts(pairs []pair) workload {
	operate := func(db store, caller int) { db.put(pairs[r.nextWrite(pairs, caller):][:1]) }
	return workload{operate, func() { r.requireStored(pairs) }}
}

// watchedPuts writes keys that have one watch each, so each put is also delivered.
func watchedPuts(r *loadRun) workload {
	pairs := smallPairs(r)[:watchedKeys]
	watching, cancel := context.WithCancel(ctx)
	seen := make([]atomic.Value, len(pairs))
	inParallel(fillCallers, len(pairs), func(index int) {
		seen[index].Store(pairs[index].value)
		db := r.clientOf(0, index).(versionedStore)
		db.follow(watching, pairs[index].key, func(value string) { seen[index].Store(value) })
	})
	puts := r.puts(pairs)
	return workload{puts.operate, func() {
		defer cancel()
		puts.verify()
		// If a change never arrives, the row does not end, and its watchdog reports that.
		for index, last := range pairs {
			for seen[index].Load() != last.value {
				time.Sleep(time.Millisecond)
			}
		}
	}}
}

func conditionalPuts(r *loadRun) workload {
	pairs := smallPairs(r)
	versions := r.clients[0].(versionedStore).versions(bounds(pairs))
	return workload{func(db store, caller int) {
		index := r.nextWrite(pairs, caller)
		versions[index] = db.(versionedStore).replace(pairs[index], versions[index])
	}, func() { r.requireStored(pairs) }}
}

func adds(r *loadRun) workload {
	counter := r.newName()
	r.clients[0].put([]pair{{counter, "0"}})
	var count atomic.Int64
	return workload{func(db store, _ int) {
		db.(versionedStore).increment(counter)
		count.Add(1)
	}, func() { r.requireStored([]pair{{counter, strconv.FormatInt(count.Load(), 10)}}) }}
}

// transfers checks each balance, because the sum alone would hide a lost or repeated transfer.
func transfers(regions int) func(*loadRun) workload {
	return func(r *loadRun) workload {
		accounts := numbered(r.newName(), settings.Size, 0, 0)
		changes := make([]atomic.Int64, len(accounts))
		noteBalances := func() {
			for index := range accounts {
				accounts[index].value = strconv.FormatInt(firstBalance+changes[index].Load(), 10)
			}
		}
		noteBalances()
		fill(r.clients[0], accounts)
		r.split(accounts, regions)
		return workload{func(db store, _ int) {
			from := rand.N(len(accounts))
			to := (from + 1 + rand.N(len(accounts)-1)) % len(accounts)
			db.(ledger).transfer(accounts[from].key, accounts[to].key)
			changes[from].Add(-1)
			changes[to].Add(1)
		}, func() { noteBalances(); r.requireStored(accounts) }}
	}
}
