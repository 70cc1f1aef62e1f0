// The rows that only the API for keys or TiKV's API has.

package main

import (
	"iter"
	"time"

	"flotilla.invalid/flotilla"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
)

var (
	getFloor    = onEtcd("a get", gets(1))
	putFloor    = onEtcd("a put", inserts(1, itemBytes))
	swapFloor   = onEtcd("a get and a conditional put", swaps)
	scanFloor   = onEtcd("a scan", scans(0, query{}))
	deleteFloor = onEtcd("a deletion of a range", deletesRange)
	replayFloor = &floor{"etcd: a watch", replays}
)

var keysRows = []row{
	{name: "keys/read/old-get", floor: getFloor, run: func(s *side) {
		db, old := s.keys(), s.adjacentItems(1)
		var snapshot flotilla.Snapshot
		s.aside(func() { snapshot = must(db.Snapshot(ctx)); db.put(changed(old)) })
		s.expect(keysAnswer(must(snapshot.GetMany(ctx, old[0].key))), old)
		s.restore(db, old, changed(old))
	}},
	{name: "keys/commit/add", floor: putFloor, run: func(s *side) {
		db, key := s.keys(), s.newName()
		must(db.Add(ctx, key, 7))
		s.aside(func() { requirePairs(db.get([]string{key})(), []pair{{key, "7"}}) })
	}},
	{name: "keys/commit/transaction", floor: swapFloor, run: on(keysAPI, overwrites(1, func(db store, pairs []pair) {
		must(db.(keysStore).Transact(ctx, func(tx *flotilla.Tx) error {
			_, _, err := tx.Get(ctx, pairs[0].key)
			tx.Put(pairs[0].key, []byte(pairs[0].value))
			return err
		}))
	}))},
	{name: "keys/watch/create", floor: &floor{"etcd: a watch", createsWatchers(one)}, run: func(s *side) {
		s.watchKeys(s.newName(), "", func(next nextBatch) { next() })
	}},
	{name: "keys/watch/put-until-event", floor: &floor{"etcd: a watch", delivers(one)}, run: func(s *side) {
		written := []pair{{s.newName(), s.anyItem().value}}
		s.watchKeys(written[0].key, "", func(next nextBatch) {
			s.aside(func() { next() })
			s.keys().put(written)
			s.expect(next.receive(1), written)
		})
	}},
	{name: "keys/watch/replay", floor: replayFloor, run: func(s *side) {
		db := s.keys()
		at, pairs := s.replay(db, func() string { return must(db.Snapshot(ctx)).At })
		s.watchKeys(replayPrefix, at, func(next nextBatch) { s.expect(next.receive(len(pairs)), pairs) })
	}},
}

var tikvRows = []row{
	{name: "raw/put/with-ttl", floor: putFloor, run: func(s *side) {
		key := s.putWithTTL()
		s.aside(func() { s.requireTTL(key) })
	}},
	{name: "raw/get-key-ttl", floor: getFloor, run: func(s *side) {
		var key []byte
		s.aside(func() { key = s.putWithTTL() })
		s.requireTTL(key)
	}},
	{name: "raw/checksum", floor: scanFloor, run: func(s *side) {
		pairs := s.mostOf(items)
		start, end := bounds(pairs)
		requireEqual("the count", int(must(s.raw().Checksum(ctx, []byte(start), []byte(end))).TotalKvs), len(pairs))
	}},
	{name: "txn/timestamp", floor: getFloor, run: func(s *side) {
		require(must(s.txn().GetTimestamp(ctx)) > 0, "there is no timestamp")
	}},
	{name: "txn/put/one-phase", floor: putFloor,
		run: commits(1, func(t *txnkv.KVTxn, _ []pair) { t.SetEnable1PC(true) })},
	{name: "txn/put/100-keys-async-commit", floor: onEtcd("a put of 100 keys", overwrites(100, store.put)),
		run: commits(100, func(t *txnkv.KVTxn, _ []pair) { t.SetEnableAsyncCommit(true) })},
	{name: "txn/put/pessimistic", floor: swapFloor, run: commits(1, lockFirst)},
	{name: "txn/lock-and-roll-back", floor: swapFloor, run: func(s *side) {
		transaction := must(s.txn().Begin())
		lockFirst(transaction, s.adjacentItems(1))
		check(transaction.Rollback())
	}},
}

// These calls are breaks in history, which would end watches and backups.
var destructionRows = []row{
	{name: "txn/delete-range/all-versions", floor: deleteFloor,
		run: on(txnAPI, removesRange(func(_ *side, db store, start, end string) {
			must(db.(txnStore).DeleteRange(ctx, []byte(start), []byte(end), 1))
		}))},
	{name: "txn/unsafe-destroy-range", floor: deleteFloor,
		run: on(txnAPI, removesRange(func(s *side, _ store, start, end string) {
			db := s.fixture("admin's client-go", func() txnStore { return s.connectTxn(admin) })
			check(db.UnsafeDestroyRange(ctx, []byte(start), []byte(end)))
		}))},
}

type nextBatch func() flotilla.Batch

func (s *side) watchKeys(prefix, after string, use func(next nextBatch)) {
	next, stop := iter.Pull2(s.keys().Watch(ctx, flotilla.Prefix(prefix), after))
	use(func() flotilla.Batch {
		batch, err, _ := next()
		return must(batch, err)
	})
	s.aside(stop)
}

// receive waits for so many changes.
func (next nextBatch) receive(count int) answer {
	var rows []flotilla.Row
	for len(rows) < count {
		for _, change := range next().Changes {
			rows = append(rows, change.Row)
		}
	}
	return keysAnswer(rows)
}

func (s *side) putWithTTL() []byte {
	key := []byte(s.newName())
	check(s.raw().PutWithTTL(ctx, key, []byte(s.anyItem().value), leaseSeconds))
	return key
}

func (s *side) requireTTL(key []byte) {
	seconds := must(s.raw().GetKeyTTL(ctx, key))
	require(seconds != nil && *seconds > 0, "the key %s does not expire", key)
}

// commits overwrites so many items in a transaction of client-go, after begin has prepared that.
func commits(count int, begin func(transaction *txnkv.KVTxn, pairs []pair)) trial {
	return on(txnAPI, overwrites(count, func(db store, pairs []pair) {
		db.(txnStore).commit(func(transaction *txnkv.KVTxn) {
			begin(transaction, pairs)
			setAll(transaction, pairs)
		})
	}))
}

func lockFirst(transaction *txnkv.KVTxn, pairs []pair) {
	transaction.SetPessimistic(true)
	waiting := kv.NewLockCtx(transaction.StartTS(), kv.LockAlwaysWait, time.Now())
	check(transaction.LockKeys(ctx, waiting, []byte(pairs[0].key)))
}
