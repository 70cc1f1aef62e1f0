// The rows for the service KV of etcd's API that no other API has, apart from reads of the past.

package main

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	etcd "go.etcd.io/etcd/client/v3"
)

const pageKeys = 500

var rangeRows = []row{
	{name: "etcd/range/first-count", target: 1, run: counts},
	{name: "etcd/range/10-keys-from-a-random-key", target: 1, run: func(s *side) {
		pairs := s.adjacentItems(10)
		s.expect(s.etcd().scan(query{start: pairs[0].key, end: itemsEnd, limit: 10}), pairs)
	}},
	{name: "etcd/range/last-10-keys", run: on(etcdAPI, scans(0, query{limit: 10, isReverse: true}))},
	{name: "etcd/range/descending", run: on(etcdAPI, scans(0, query{isReverse: true}))},
	{name: "etcd/range/sorted-by-revision", run: sorts(etcd.SortByModRevision, func(a, b *mvccpb.KeyValue) int {
		return cmp.Compare(a.ModRevision, b.ModRevision)
	})},
	{name: "etcd/range/sorted-by-value", run: sorts(etcd.SortByValue, func(a, b *mvccpb.KeyValue) int {
		return slices.Compare(a.Value, b.Value)
	})},
	{name: "etcd/range/filtered-by-revision", run: func(s *side) {
		db, pairs := s.etcd(), s.mostOf(items)
		var revision int64
		item := pairs[len(pairs)/2]
		s.aside(func() { revision = must(db.Put(ctx, item.key, item.value)).Header.Revision })
		s.expect(etcdAnswer(db.getRange(pairs, etcd.WithMinModRev(revision)).Kvs), []pair{item})
	}},
	{name: "etcd/range/serializable-get", run: func(s *side) {
		item := s.anyItem()
		s.expect(etcdAnswer(must(s.etcd().Get(ctx, item.key, etcd.WithSerializable())).Kvs), []pair{item})
	}},
	{name: "etcd/range/pages", run: func(s *side) { s.list(s.mostOf(items), 0, func() {}) }},
	{name: "etcd/range/pages-during-writes", target: 1.5, run: func(s *side) {
		s.list(s.mostOf(items), 0, func() { s.etcd().write() })
	}},
	{name: "etcd/range/pages-at-a-revision-during-writes", target: 1.5, run: func(s *side) {
		db, updates := s.etcd(), numbered("status/", 10, 1<<10, 0)
		s.list(s.mostOf(items), s.newRevision(), func() { db.put(updates) })
	}},
	{name: "etcd/range-stream", run: func(s *side) {
		pairs := s.mostOf(items)
		start, end := bounds(pairs)
		var rows []*mvccpb.KeyValue
		for chunk := range must(s.etcd().GetStream(ctx, start, etcd.WithRange(end))) {
			check(chunk.Err())
			rows = append(rows, chunk.Kvs...)
		}
		s.expect(etcdAnswer(rows), pairs)
	}},
}

var writeRows = []row{
	{name: "etcd/put/previous-value", run: func(s *side) {
		item := s.anyItem()
		previous := must(s.etcd().Put(ctx, item.key, item.value, etcd.WithPrevKV())).PrevKv
		s.expect(etcdAnswer([]*mvccpb.KeyValue{previous}), []pair{item})
	}},
	{name: "etcd/delete-range/previous-values", run: func(s *side) {
		db, pairs := s.etcd(), s.adjacentItems(share(100))
		start, end := bounds(pairs)
		s.expect(etcdAnswer(must(db.Delete(ctx, start, etcd.WithRange(end), etcd.WithPrevKV())).PrevKvs), pairs)
		s.aside(func() { inBatches(pairs, db.put) })
	}},
	{name: "etcd/txn/create-if-absent", run: func(s *side) {
		key := s.newName()
		s.etcd().putIf(key, etcd.Compare(etcd.CreateRevision(key), "=", 0))
	}},
	{name: "etcd/txn/compare-100-values", run: func(s *side) {
		hasValue := func(p pair) etcd.Cmp { return etcd.Compare(etcd.Value(p.key), "=", p.value) }
		s.etcd().putIf(s.newName(), mapped(s.scatteredItems(100), hasValue)...)
	}},
	{name: "etcd/txn/compare-a-range", run: func(s *side) {
		start, end := bounds(s.mostOf(items))
		s.etcd().putIf(s.newName(), etcd.Compare(etcd.Version(start), ">", 0).WithRange(end))
	}},
}

var queueRows = []row{
	{name: "etcd/range/first-key-of-a-used-queue", target: 1.5, run: takesJob("by-key/", etcd.WithFirstKey(), 1)},
	{name: "etcd/range/oldest-key-of-a-used-queue", run: takesJob("by-revision/", etcd.WithFirstRev(), batchKeys)},
}

var deletionRows = []row{
	{name: "etcd/delete-range/longest-put-beside-it", target: 2, isSingle: true, run: putsBesideDeletion},
	{name: "etcd/range/one-key-among-deleted-ones", run: func(s *side) {
		db, last := s.etcd(), items[len(items)-1:]
		s.once("deleted items", func() { db.removeRange(itemPrefix, itemsEnd); db.put(last) })
		s.expect(db.scan(query{start: s.mostOf(items)[0].key, end: itemsEnd}), last)
	}},
}

func (db etcdStore) getRange(pairs []pair, options ...etcd.OpOption) *etcd.GetResponse {
	start, end := bounds(pairs)
	return must(db.Get(ctx, start, append(options, etcd.WithRange(end))...))
}

func (db etcdStore) putIf(key string, conditions ...etcd.Cmp) {
	response := must(db.Txn(ctx).If(conditions...).Then(etcd.OpPut(key, items[0].value)).Commit())
	require(response.Succeeded, "the conditions do not hold")
}

func (s *side) newRevision() (revision int64) {
	s.aside(func() { revision = s.etcd().write() })
	return revision
}

func counts(s *side) {
	pairs := s.mostOf(items)
	requireEqual("the count", int(s.etcd().getRange(pairs, etcd.WithCountOnly()).Count), len(pairs))
}

func sorts(target etcd.SortTarget, order func(a, b *mvccpb.KeyValue) int) trial {
	return func(s *side) {
		pairs := s.mostOf(items)
		rows := s.etcd().getRange(pairs, etcd.WithSort(target, etcd.SortAscend)).Kvs
		s.aside(func() {
			require(slices.IsSortedFunc(rows, order), "the keys are not sorted")
			slices.SortFunc(rows, func(a, b *mvccpb.KeyValue) int { return slices.Compare(a.Key, b.Key) })
			requirePairs(etcdAnswer(rows)(), pairs)
		})
	}
}

// list reads the pairs in pages, as Kubernetes does. The revision 0 is the newest one at each page.
func (s *side) list(pairs []pair, revision int64, betweenPages func()) {
	db := s.etcd()
	for start, end := bounds(pairs); len(pairs) > 0; {
		page := must(db.Get(ctx, start, etcd.WithRange(end), etcd.WithLimit(pageKeys), etcd.WithRev(revision)))
		s.aside(func() {
			expected := pairs[:min(pageKeys, len(pairs))]
			requirePairs(etcdAnswer(page.Kvs)(), expected)
			requireEqual("the count", int(page.Count), len(pairs))
			start, pairs = expected[len(expected)-1].key+"\x00", pairs[len(expected):]
			requireEqual("more", page.More, len(pairs) > 0)
			betweenPages()
		})
	}
}

// takesJob finds the next job of a queue and deletes it. So many jobs may be equally far ahead. The size of 100,000
// gives 60,000 past jobs, and 3,000 that wait.
func takesJob(prefix string, first []etcd.OpOption, ties int) trial {
	return func(s *side) {
		db := s.etcd()
		waiting := s.fixture(prefix, func() *[]pair { return new(db.useQueue(prefix)) })
		head := must(db.Get(ctx, prefix, first...)).Kvs
		requireEqual("the number of jobs", len(head), 1)
		requireEqual("the number of deleted keys", must(db.Delete(ctx, string(head[0].Key))).Deleted, 1)
		s.aside(func() {
			place := slices.Index(*waiting, etcdAnswer(head)()[0])
			require(0 <= place && place < ties, "the job %s is not the next one", head[0].Key)
			next := pair{prefix + s.newName(), string(head[0].Value)}
			db.put([]pair{next})
			*waiting = append(slices.Delete(*waiting, place, place+1), next)
		})
	}
}

func (db etcdStore) useQueue(prefix string) (waiting []pair) {
	passed := settings.Size * 60 / 100
	jobs := numbered(prefix, passed+settings.Size*3/100, 500, 0)
	for batch := range slices.Chunk(jobs[:passed], 1000) {
		inBatches(batch, db.put)
		db.removeRange(bounds(batch))
	}
	for batch := range slices.Chunk(jobs[passed:], batchKeys) {
		db.put(batch)
	}
	db.compact(etcd.WithCompactPhysical())
	return jobs[passed:]
}

// putsBesideDeletion deletes all items. The puts go on for a while, because a server may do the work after its answer.
func putsBesideDeletion(s *side) {
	db := s.etcd()
	settle()
	var hasEnded atomic.Bool
	var putter sync.WaitGroup
	putter.Go(func() {
		for !hasEnded.Load() {
			began := time.Now()
			db.write()
			s.result = max(s.result, time.Since(began))
		}
	})
	deleted := must(db.Delete(ctx, itemPrefix, etcd.WithPrefix())).Deleted
	requireEqual("the number of deleted keys", int(deleted), len(items))
	time.Sleep(time.Second)
	hasEnded.Store(true)
	putter.Wait()
}
