// The operations through clients/go.

package main

import (
	"fmt"
	"sync/atomic"

	"flotilla.invalid/flotilla"
)

// etcd's client uses its endpoints in turn, but Flotilla's stays with a random one until that fails. To load all
// servers as etcd's does, with as many connections, the operations take turns at one client for each node.
type flotillaStore struct {
	clients []*flotilla.DB
	turn    atomic.Uint64
}

func connectFlotilla(endpoints []string, isOneClient bool) *flotillaStore {
	if isOneClient {
		return &flotillaStore{clients: []*flotilla.DB{must(flotilla.Connect(endpoints))}}
	}
	s := &flotillaStore{}
	for _, endpoint := range endpoints {
		s.clients = append(s.clients, must(flotilla.Connect([]string{endpoint})))
	}
	return s
}

func (s *flotillaStore) next() *flotilla.DB {
	return s.clients[s.turn.Add(1)%uint64(len(s.clients))]
}

func (s *flotillaStore) putAll(pairs []pair) {
	var puts []flotilla.Mutation
	for _, pair := range pairs {
		puts = append(puts, flotilla.Put(pair.key, pair.value))
	}
	must(s.next().Commit(ctx, nil, puts...))
}

func (s *flotillaStore) values(prefix string) (values [][]byte) {
	for row, err := range s.next().Scan(ctx, flotilla.Prefix(prefix)) {
		values = append(values, must(row, err).Value)
	}
	return values
}

func (s *flotillaStore) transfer(from, to string) {
	must(s.next().Transact(ctx, func(tx *flotilla.Tx) error {
		rows := must(tx.GetMany(ctx, from, to))
		if len(rows) != 2 {
			return fmt.Errorf("the account %s or %s is missing", from, to)
		}
		tx.Put(from, decimal(number(rows[0].Value)-1))
		tx.Put(to, decimal(number(rows[1].Value)+1))
		return nil
	}))
}

func (s *flotillaStore) versions(prefix string) (versions []uint64) {
	for row, err := range s.next().Scan(ctx, flotilla.Prefix(prefix), flotilla.KeysOnly()) {
		versions = append(versions, must(row, err).Version)
	}
	return versions
}

func (s *flotillaStore) get(key string) []byte {
	row, _, err := s.next().Get(ctx, key)
	return must(row, err).Value
}

func (s *flotillaStore) put(key string, value []byte) {
	must(s.next().Put(ctx, key, value))
}

func (s *flotillaStore) putIf(key string, value []byte, version uint64) uint64 {
	return must(s.next().PutIf(ctx, key, value, version)).Version
}

func (s *flotillaStore) increment(key string) {
	must(s.next().Add(ctx, key, 1))
}
