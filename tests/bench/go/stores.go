// The calls that all APIs have, through the client of each. All clients have their default settings.

package main

import (
	"cmp"

	"flotilla.invalid/flotilla"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
	"go.etcd.io/etcd/api/v3/mvccpb"
	etcd "go.etcd.io/etcd/client/v3"
)

const (
	etcdAPI = "etcd"
	keysAPI = "keys"
	rawAPI  = "raw"
	txnAPI  = "txn"
)

// A store uses an API's call for one key if it gets only one. Its methods end the program if they fail.
type store interface {
	// get leaves out the keys that do not exist.
	get(keys []string) answer
	scan(q query) answer
	put(pairs []pair)
	remove(keys []string)
	removeRange(start, end string)
	// swap reads a key, and writes it under the condition that it has not changed since.
	swap(p pair)
	Close() error
}

// An answer converts the client's result, which is not part of a call's time.
type answer func() []pair

type query struct {
	start, end string
	// With 0 there is no limit.
	limit                 int
	isReverse, isKeysOnly bool
}

// store returns a client of an API that has the items. On etcd's side, etcd stands in for each API.
func (s *side) store(api string) store {
	switch {
	case api == etcdAPI || !s.IsFlotilla:
		return s.etcd()
	case api == keysAPI:
		return s.keys()
	case api == rawAPI:
		return s.raw()
	}
	return s.txn()
}

type etcdStore struct{ *etcd.Client }

func (s *side) etcd() etcdStore {
	db := etcdStore{s.client}
	s.once("items of etcd", func() { fill(db, items) })
	return db
}

// write changes a key that no row reads, and returns the new revision.
func (db etcdStore) write() int64 {
	return must(db.Put(ctx, "other", "")).Header.Revision
}

func (db etcdStore) compact(options ...etcd.CompactOption) {
	must(db.Compact(ctx, db.write(), options...))
}

func (db etcdStore) do(operations []etcd.Op) []*mvccpb.KeyValue {
	if len(operations) == 1 {
		if response := must(db.Do(ctx, operations[0])).Get(); response != nil {
			return response.Kvs
		}
		return nil
	}
	var rows []*mvccpb.KeyValue
	for _, response := range must(db.Txn(ctx).Then(operations...).Commit()).Responses {
		rows = append(rows, response.GetResponseRange().GetKvs()...)
	}
	return rows
}

func etcdAnswer(rows []*mvccpb.KeyValue) answer {
	return func() []pair {
		return mapped(rows, func(row *mvccpb.KeyValue) pair { return pair{string(row.Key), string(row.Value)} })
	}
}

func (db etcdStore) get(keys []string) answer {
	return etcdAnswer(db.do(mapped(keys, func(key string) etcd.Op { return etcd.OpGet(key) })))
}

func (db etcdStore) scan(q query) answer {
	options := []etcd.OpOption{etcd.WithRange(q.end), etcd.WithLimit(int64(q.limit))}
	if q.isReverse {
		options = append(options, etcd.WithSort(etcd.SortByKey, etcd.SortDescend))
	}
	if q.isKeysOnly {
		options = append(options, etcd.WithKeysOnly())
	}
	return etcdAnswer(must(db.Get(ctx, q.start, options...)).Kvs)
}

func (db etcdStore) put(pairs []pair) {
	db.do(mapped(pairs, func(p pair) etcd.Op { return etcd.OpPut(p.key, p.value) }))
}

func (db etcdStore) remove(keys []string) {
	db.do(mapped(keys, func(key string) etcd.Op { return etcd.OpDelete(key) }))
}

func (db etcdStore) removeRange(start, end string) {
	must(db.Delete(ctx, start, etcd.WithRange(end)))
}

func (db etcdStore) swap(p pair) {
	unchanged := etcd.Compare(etcd.ModRevision(p.key), "=", must(db.Get(ctx, p.key)).Kvs[0].ModRevision)
	must(db.Txn(ctx).If(unchanged).Then(etcd.OpPut(p.key, p.value)).Commit())
}

type keysStore struct{ *flotilla.DB }

// The API for keys has the same data as client-go's transactions.
func (s *side) keys() keysStore {
	s.txn()
	return s.fixture("client for keys", func() keysStore { return s.connectKeys(s.Endpoints...) })
}

func keysAnswer(rows []flotilla.Row) answer {
	return func() []pair {
		return mapped(rows, func(row flotilla.Row) pair { return pair{row.Key, string(row.Value)} })
	}
}

func (db keysStore) get(keys []string) answer {
	if len(keys) > 1 {
		return keysAnswer(must(db.GetMany(ctx, keys...)))
	}
	row, isFound, err := db.Get(ctx, keys[0])
	if check(err); !isFound {
		return keysAnswer(nil)
	}
	return keysAnswer([]flotilla.Row{row})
}

func (db keysStore) scan(q query) answer {
	var options []flotilla.ScanOption
	if q.limit > 0 {
		options = append(options, flotilla.Limit(q.limit))
	}
	if q.isReverse {
		options = append(options, flotilla.Reverse())
	}
	if q.isKeysOnly {
		options = append(options, flotilla.KeysOnly())
	}
	var rows []flotilla.Row
	for row, err := range db.Scan(ctx, flotilla.Between(q.start, q.end), options...) {
		rows = append(rows, must(row, err))
	}
	return keysAnswer(rows)
}

func (db keysStore) put(pairs []pair) {
	puts := mapped(pairs, func(p pair) flotilla.Mutation { return flotilla.Put(p.key, []byte(p.value)) })
	must(db.Commit(ctx, nil, puts...))
}

func (db keysStore) remove(keys []string) {
	must(db.Commit(ctx, nil, mapped(keys, flotilla.Delete)...))
}

func (db keysStore) removeRange(start, end string) {
	must(db.DeleteRange(ctx, flotilla.Between(start, end)))
}

func (db keysStore) swap(p pair) {
	must(db.PutIf(ctx, p.key, []byte(p.value), must(db.GetMany(ctx, p.key))[0].Version))
}

type rawStore struct{ *rawkv.Client }

func (s *side) raw() rawStore {
	return s.fixture("raw items", func() rawStore {
		db := s.connectRaw()
		fill(db, items)
		return db
	})
}

func toBytes(text string) []byte {
	return []byte(text)
}

// tikvAnswer leaves out the keys whose value is nil.
func tikvAnswer(keys, values [][]byte, isKeysOnly bool) answer {
	return func() (pairs []pair) {
		for index, key := range keys {
			if isKeysOnly || values[index] != nil {
				pairs = append(pairs, pair{string(key), string(values[index])})
			}
		}
		return pairs
	}
}

func (db rawStore) get(names []string) answer {
	keys := mapped(names, toBytes)
	if len(keys) == 1 {
		return tikvAnswer(keys, [][]byte{must(db.Get(ctx, keys[0]))}, false)
	}
	return tikvAnswer(keys, must(db.BatchGet(ctx, keys)), false)
}

// A query with a limit, or in reverse, must fit into one call.
func (db rawStore) scan(q query) answer {
	var options []rawkv.RawOption
	if q.isKeysOnly {
		options = append(options, rawkv.ScanKeyOnly())
	}
	scan, from, to := db.Scan, []byte(q.start), []byte(q.end)
	if q.isReverse {
		scan, from, to = db.ReverseScan, to, from
	}
	var keys, values [][]byte
	for {
		pageKeys, pageValues, err := scan(ctx, from, to, cmp.Or(q.limit, rawkv.MaxRawKVScanLimit), options...)
		keys, values = append(keys, must(pageKeys, err)...), append(values, pageValues...)
		if len(pageKeys) < rawkv.MaxRawKVScanLimit {
			return tikvAnswer(keys, values, q.isKeysOnly)
		}
		from = []byte(string(keys[len(keys)-1]) + "\x00")
	}
}

func (db rawStore) put(pairs []pair) {
	keys, values := mapped(keysOf(pairs), toBytes), mapped(pairs, func(p pair) []byte { return []byte(p.value) })
	if len(pairs) == 1 {
		check(db.Put(ctx, keys[0], values[0]))
	} else {
		check(db.BatchPut(ctx, keys, values))
	}
}

func (db rawStore) remove(keys []string) {
	if len(keys) == 1 {
		check(db.Delete(ctx, []byte(keys[0])))
	} else {
		check(db.BatchDelete(ctx, mapped(keys, toBytes)))
	}
}

func (db rawStore) removeRange(start, end string) {
	check(db.DeleteRange(ctx, []byte(start), []byte(end)))
}

func (db rawStore) swap(p pair) {
	db.SetAtomicForCAS(true)
	defer db.SetAtomicForCAS(false)
	_, _, err := db.CompareAndSwap(ctx, []byte(p.key), must(db.Get(ctx, []byte(p.key))), []byte(p.value))
	check(err)
}

type txnStore struct{ *txnkv.Client }

func (s *side) txn() txnStore {
	return s.fixture("transactional items", func() txnStore {
		db := s.connectTxn(program)
		fill(db, items)
		return db
	})
}

func (db txnStore) commit(write func(transaction *txnkv.KVTxn)) {
	transaction := must(db.Begin())
	write(transaction)
	check(transaction.Commit(ctx))
}

func (db txnStore) get(names []string) answer {
	keys, transaction := mapped(names, toBytes), must(db.Begin())
	if len(keys) == 1 {
		entry, err := transaction.Get(ctx, keys[0])
		require(err == nil || tikverr.IsErrNotFound(err), "%v", err)
		return tikvAnswer(keys, [][]byte{entry.Value}, false)
	}
	entries := must(transaction.BatchGet(ctx, keys))
	return tikvAnswer(keys, mapped(names, func(name string) []byte { return entries[name].Value }), false)
}

func (db txnStore) scan(q query) answer {
	snapshot := must(db.Begin()).GetSnapshot()
	snapshot.SetKeyOnly(q.isKeysOnly)
	if q.limit > 0 {
		snapshot.SetScanBatchSize(q.limit)
	}
	scan, from, to := snapshot.Iter, []byte(q.start), []byte(q.end)
	if q.isReverse {
		scan, from, to = snapshot.IterReverse, to, from
	}
	var keys, values [][]byte
	for rows := must(scan(from, to)); rows.Valid(); check(rows.Next()) {
		if keys, values = append(keys, rows.Key()), append(values, rows.Value()); len(keys) == q.limit {
			break
		}
	}
	return tikvAnswer(keys, values, q.isKeysOnly)
}

func (db txnStore) put(pairs []pair) {
	db.commit(func(transaction *txnkv.KVTxn) { setAll(transaction, pairs) })
}

func setAll(transaction *txnkv.KVTxn, pairs []pair) {
	for _, p := range pairs {
		check(transaction.Set([]byte(p.key), []byte(p.value)))
	}
}

func (db txnStore) remove(keys []string) {
	db.commit(func(transaction *txnkv.KVTxn) {
		for _, key := range keys {
			check(transaction.Delete([]byte(key)))
		}
	})
}

// A transaction of client-go can delete a range only key by key.
func (db txnStore) removeRange(start, end string) {
	db.remove(keysOf(db.scan(query{start: start, end: end, isKeysOnly: true})()))
}

func (db txnStore) swap(p pair) {
	db.commit(func(transaction *txnkv.KVTxn) {
		must(transaction.Get(ctx, []byte(p.key)))
		check(transaction.Set([]byte(p.key), []byte(p.value)))
	})
}
