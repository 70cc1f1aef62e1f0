// The rows of etcd's API that follow changes or read the past.

package main

import (
	"context"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	etcd "go.etcd.io/etcd/client/v3"
)

const (
	watchingClients = 30
	// Trials choose among so many old revisions, and among so many quiet keys.
	pastChoices  = 100
	replayPrefix = "replay/"
)

var watchRows = []row{
	{name: "etcd/watch/create", run: createsWatchers(one)},
	{name: "etcd/watch/create-many", run: createsWatchers(many)},
	{name: "etcd/watch/put-until-event", run: delivers(one)},
	{name: "etcd/watch/put-until-many-events", run: delivers(many)},
	{name: "etcd/watch/replay", run: replays},
}

// At the size of 100,000, the lists have 10,000 keys, and 100,000 writes with 100 MB have followed the revision.
var pastRows = []row{
	{name: "etcd/range/old-pages-of-changed-keys", target: 1.5, run: func(s *side) {
		s.list(s.mostOf(s.past().overwritten), s.oldRevision(), func() {})
	}},
	{name: "etcd/range/old-pages-of-unchanged-keys", target: 1.5, run: func(s *side) {
		s.list(s.adjacentItems(share(10)), s.oldRevision(), func() {})
	}},
	{name: "etcd/range/old-get-of-a-changed-key", target: 2, run: func(s *side) { s.getOld(s.past().overwritten) }},
	{name: "etcd/range/old-get-of-an-unchanged-key", target: 2, run: func(s *side) { s.getOld(items) }},
	{name: "etcd/watch/30-clients-catch-up", target: 2, run: catchUp},
}

func one() int  { return 1 }
func many() int { return share(100) }

// watchers creates watchers of a new key on one stream. They end after use.
func (s *side) watchers(count int, use func(key string, channels []etcd.WatchChan)) {
	db, key := s.etcd(), s.newName()
	// This watcher keeps the client's stream open between trials.
	s.once("stream of watches", func() { <-db.Watch(ctx, "never written", etcd.WithCreatedNotify()) })
	watching, cancel := context.WithCancel(ctx)
	channels := make([]etcd.WatchChan, count)
	for number := range channels {
		channels[number] = db.Watch(watching, key, etcd.WithCreatedNotify())
		require((<-channels[number]).Created, "the watcher was not created")
	}
	use(key, channels)
	s.aside(func() {
		cancel()
		for _, channel := range channels {
			for range channel {
			}
		}
	})
}

func createsWatchers(count func() int) trial {
	return func(s *side) { s.watchers(count(), func(string, []etcd.WatchChan) {}) }
}

func delivers(watchers func() int) trial {
	return func(s *side) {
		s.watchers(watchers(), func(key string, channels []etcd.WatchChan) {
			began, written := time.Now(), []pair{{key, s.anyItem().value}}
			s.etcd().put(written)
			for _, channel := range channels {
				requirePairs(receive(channel, 1)(), written)
			}
			s.result = time.Since(began)
		})
	}
}

// receive waits for so many events.
func receive(channel etcd.WatchChan, count int) answer {
	var rows []*mvccpb.KeyValue
	for len(rows) < count {
		response, isOpen := <-channel
		require(isOpen && response.Err() == nil, "the watch has ended: %v", response.Err())
		for _, event := range response.Events {
			rows = append(rows, event.Kv)
		}
	}
	return etcdAnswer(rows)
}

// replay writes a tenth of the size once, and notes the position before each commit. It returns a position in the first
// fifth, and the pairs that follow it.
func (s *side) replay[Position any](db store, now func() Position) (after Position, pairs []pair) {
	s.aside(func() { pairs = numbered(replayPrefix, share(10), itemBytes, 0) })
	positions := s.fixture("replay", func() (positions []Position) {
		for batch := range slices.Chunk(pairs, batchKeys) {
			positions = append(positions, now())
			db.put(batch)
		}
		return positions
	})
	commit := s.random.IntN(len(positions)/5 + 1)
	return positions[commit], pairs[commit*batchKeys:]
}

func replays(s *side) {
	db := s.etcd()
	revision, pairs := s.replay(db, db.write)
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	s.expect(receive(db.Watch(watching, replayPrefix, etcd.WithPrefix(), etcd.WithRev(revision)), len(pairs)), pairs)
}

// The past has some old revisions, then ten overwrites of some keys, and then the first writes of the quiet keys.
type past struct {
	revisions []int64
	// These are the pairs as they were at the old revisions.
	overwritten []pair
	quiet       []pair
}

func (s *side) past() past {
	db := s.etcd()
	return s.fixture("past", func() past {
		generation := func(number int) []pair { return numbered("past/", share(10), 1<<10, number) }
		p := past{overwritten: generation(0), quiet: numbered("quiet/", pastChoices, itemBytes, 0)}
		inBatches(p.overwritten, db.put)
		for range pastChoices {
			p.revisions = append(p.revisions, db.write())
		}
		for number := range 10 {
			inBatches(generation(number+1), db.put)
		}
		db.put(p.quiet)
		return p
	})
}

func (s *side) oldRevision() int64 {
	return s.past().revisions[s.random.IntN(pastChoices)]
}

func (s *side) getOld(pairs []pair) {
	old := pairs[s.random.IntN(len(pairs))]
	s.expect(etcdAnswer(must(s.etcd().Get(ctx, old.key, etcd.WithRev(s.oldRevision()))).Kvs), []pair{old})
}

// member returns a further client, which has one connection and an admin's certificate.
// The numbers go round the members.
func (s *side) member(number int) *etcd.Client {
	return s.fixture("clients of members", func() []*etcd.Client {
		clients := make([]*etcd.Client, watchingClients)
		for number := range clients {
			clients[number] = s.connectEtcd(admin, s.Endpoints[number%len(s.Endpoints)])
			must(clients[number].Get(ctx, "other"))
		}
		return clients
	})[number]
}

func catchUp(s *side) {
	quiet := s.past().quiet
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	var watches []func()
	for number, index := range s.random.Perm(pastChoices)[:watchingClients] {
		client, revision, expected := s.member(number), s.oldRevision(), quiet[index:index+1]
		watches = append(watches, func() {
			requirePairs(receive(client.Watch(watching, expected[0].key, etcd.WithRev(revision)), 1)(), expected)
		})
	}
	inParallel(watchingClients, watchingClients, func(number int) { watches[number]() })
}
