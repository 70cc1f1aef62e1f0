// The rows that every API has. A shape becomes one row for each API, beside the same shape on etcd.

package main

const (
	manyCallers = 120
	// In a trial, each of the many callers makes so many calls.
	callsOfEach = 20
)

type shape struct {
	name string
	run  func(s *side, db store)
}

var readShapes = []shape{
	{"get", gets(1)},
	{"get/absent", func(s *side, db store) { s.expect(db.get([]string{s.anyItem().key + "-deleted"}), nil) }},
	{"get/100-keys", gets(100)},
	{"get/120-clients", manyGet},
	{"scan/10-of-100-keys", scans(100, query{limit: 10})},
	{"scan/1000-keys", scans(1000, query{})},
	{"scan/1000-keys-reverse", scans(1000, query{isReverse: true})},
	{"scan/all", scans(0, query{})},
	{"scan/all-keys-only", scans(0, query{isKeysOnly: true})},
}

var writeShapes = []shape{
	{"put", overwrites(1, store.put)},
	{"put/100-keys", overwrites(100, store.put)},
	{"put/new-key", inserts(1, itemBytes)},
	{"put/100-new-keys", inserts(100, itemBytes)},
	{"put/100-kib", inserts(1, 100<<10)},
	{"put/120-clients", manyPut},
	{"read-and-swap", swaps},
	{"delete", deletes(1)},
	{"delete/100-keys", deletes(100)},
	{"delete-range", deletesRange},
}

var shapeTargets = map[string]float64{
	"etcd/scan/all-keys-only": 1,
	"etcd/get/120-clients":    0.67,
	"etcd/put/120-clients":    0.67,
	"txn/scan/1000-keys":      1,
}

func rowsOf(shapes []shape, apis ...string) (rows []row) {
	for _, api := range apis {
		for _, shape := range shapes {
			name := api + "/" + shape.name
			rows = append(rows, row{name: name, run: on(api, shape.run), target: shapeTargets[name]})
		}
	}
	return rows
}

func on(api string, run func(s *side, db store)) trial {
	return func(s *side) { run(s, s.store(api)) }
}

// onEtcd makes a floor of a shape.
func onEtcd(description string, run func(s *side, db store)) *floor {
	return &floor{"etcd: " + description, on(etcdAPI, run)}
}

func (s *side) expect(actual answer, expected []pair) {
	s.aside(func() { requirePairs(actual(), expected) })
}

func gets(count int) func(*side, store) {
	return func(s *side, db store) {
		pairs := s.scatteredItems(count)
		s.expect(db.get(keysOf(pairs)), pairs)
	}
}

// scans reads a range of so many items, or with 0 of almost all.
func scans(count int, q query) func(*side, store) {
	return func(s *side, db store) {
		pairs := s.mostOf(items)
		if count > 0 {
			pairs = s.adjacentItems(count)
		}
		q.start, q.end = bounds(pairs)
		actual := db.scan(q)
		s.aside(func() { requirePairs(actual(), q.apply(pairs)) })
	}
}

// apply returns what the query must find in a range that has these pairs.
func (q query) apply(pairs []pair) []pair {
	if q.isReverse {
		pairs = reversed(pairs)
	}
	if q.limit > 0 {
		pairs = pairs[:min(q.limit, len(pairs))]
	}
	if q.isKeysOnly {
		pairs = withoutValues(pairs)
	}
	return pairs
}

// byManyCallers makes a call for each of some items, and at last for each of these. Each caller has a part of the items
// to itself, so that no transactions conflict.
func (s *side) byManyCallers(last []pair, call func(item []pair)) {
	var steps [][]pair
	for range callsOfEach - 1 {
		steps = append(steps, s.scatteredItems(manyCallers))
	}
	steps = append(steps, last)
	inParallel(manyCallers, manyCallers, func(caller int) {
		for _, pairs := range steps {
			call(pairs[caller : caller+1])
		}
	})
}

func manyGet(s *side, db store) {
	s.byManyCallers(s.scatteredItems(manyCallers), func(item []pair) { requirePairs(db.get(keysOf(item))(), item) })
}

// Only the last put of each caller changes a value, so few items need to be restored.
func manyPut(s *side, db store) {
	overwrites(manyCallers, func(db store, last []pair) { s.byManyCallers(last, db.put) })(s, db)
}

func overwrites(count int, write func(db store, pairs []pair)) func(*side, store) {
	return func(s *side, db store) {
		var old, fresh []pair
		s.aside(func() { old = s.scatteredItems(count); fresh = changed(old) })
		write(db, fresh)
		s.restore(db, old, fresh)
	}
}

var swaps = overwrites(1, func(db store, pairs []pair) { db.swap(pairs[0]) })

func inserts(count, valueBytes int) func(*side, store) {
	return func(s *side, db store) {
		var pairs []pair
		s.aside(func() { pairs = numbered(s.newName(), count, valueBytes, s.names) })
		db.put(pairs)
		s.aside(func() { requirePairs(db.get(keysOf(pairs))(), pairs) })
	}
}

func deletes(count int) func(*side, store) {
	return func(s *side, db store) {
		pairs := s.scatteredItems(count)
		db.remove(keysOf(pairs))
		s.restore(db, pairs, nil)
	}
}

var deletesRange = removesRange(func(_ *side, db store, start, end string) { db.removeRange(start, end) })

// removesRange deletes a hundredth of the items.
func removesRange(remove func(s *side, db store, start, end string)) func(*side, store) {
	return func(s *side, db store) {
		pairs := s.adjacentItems(share(100))
		start, end := bounds(pairs)
		remove(s, db, start, end)
		s.aside(func() {
			requirePairs(db.scan(query{start: start, end: end})(), nil)
			inBatches(pairs, db.put)
		})
	}
}

// restore checks what a trial has left of some items, and writes them again.
func (s *side) restore(db store, old, left []pair) {
	s.aside(func() {
		requirePairs(db.get(keysOf(old))(), left)
		db.put(old)
	})
}
