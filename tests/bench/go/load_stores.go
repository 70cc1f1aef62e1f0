// The operations of loads that only some APIs have. On etcd, transactions are the optimistic ones of its client (STM).

package main

import (
	"context"
	"iter"
	"strconv"

	"flotilla.invalid/flotilla"
	tikverr "github.com/tikv/client-go/v2/error"
	"go.etcd.io/etcd/api/v3/mvccpb"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

type ledger interface {
	// transfer reads both accounts in one request, and moves 1. It begins again after a conflict.
	transfer(from, to string)
}

type versionedStore interface {
	// versions returns those of a range, in the order of its keys.
	versions(start, end string) []uint64
	// replace requires the key to have this version, and returns the new one.
	replace(p pair, version uint64) uint64
	increment(key string)
	// follow returns when a watch of the key has begun. It delivers the later values until the context ends.
	follow(watching context.Context, key string, deliver func(value string))
}

// plus adds to a number in decimal digits.
func plus[Digits string | []byte](digits Digits, amount int64) Digits {
	return Digits(strconv.FormatInt(must(strconv.ParseInt(string(digits), 10, 64))+amount, 10))
}

func (db etcdStore) transfer(from, to string) {
	must(concurrency.NewSTM(db.Client, func(stm concurrency.STM) error {
		stm.Put(from, plus(stm.Get(from), -1))
		stm.Put(to, plus(stm.Get(to), 1))
		return nil
	}, concurrency.WithIsolation(concurrency.Serializable), concurrency.WithPrefetch(from, to)))
}

func (db etcdStore) versions(start, end string) []uint64 {
	rows := must(db.Get(ctx, start, etcd.WithRange(end), etcd.WithKeysOnly())).Kvs
	return mapped(rows, func(row *mvccpb.KeyValue) uint64 { return uint64(row.ModRevision) })
}

func (db etcdStore) replace(p pair, version uint64) uint64 {
	unchanged := etcd.Compare(etcd.ModRevision(p.key), "=", int64(version))
	response := must(db.Txn(ctx).If(unchanged).Then(etcd.OpPut(p.key, p.value)).Commit())
	require(response.Succeeded, "the key %s does not have the version %d", p.key, version)
	return uint64(response.Header.Revision)
}

func (db etcdStore) increment(key string) {
	must(concurrency.NewSTM(db.Client, func(stm concurrency.STM) error {
		stm.Put(key, plus(stm.Get(key), 1))
		return nil
	}, concurrency.WithIsolation(concurrency.Serializable)))
}

func (db etcdStore) follow(watching context.Context, key string, deliver func(value string)) {
	channel := db.Watch(watching, key, etcd.WithCreatedNotify())
	require((<-channel).Created, "the watcher was not created")
	go func() {
		for response := range channel {
			require(response.Err() == nil || watching.Err() != nil, "the watch has ended: %v", response.Err())
			for _, event := range response.Events {
				deliver(string(event.Kv.Value))
			}
		}
	}()
}

func (db keysStore) transfer(from, to string) {
	must(db.Transact(ctx, func(tx *flotilla.Tx) error {
		rows := must(tx.GetMany(ctx, from, to))
		requireEqual("the number of accounts", len(rows), 2)
		tx.Put(from, plus(rows[0].Value, -1))
		tx.Put(to, plus(rows[1].Value, 1))
		return nil
	}))
}

func (db keysStore) versions(start, end string) (versions []uint64) {
	for row, err := range db.Scan(ctx, flotilla.Between(start, end), flotilla.KeysOnly()) {
		versions = append(versions, must(row, err).Version)
	}
	return versions
}

func (db keysStore) replace(p pair, version uint64) uint64 {
	return must(db.PutIf(ctx, p.key, []byte(p.value), version)).Version
}

func (db keysStore) increment(key string) {
	must(db.Add(ctx, key, 1))
}

func (db keysStore) follow(watching context.Context, key string, deliver func(value string)) {
	next, stop := iter.Pull2(db.Watch(watching, flotilla.Key(key), ""))
	// The first batch has no changes, and comes at once.
	_, err, _ := next()
	check(err)
	go func() {
		defer stop()
		for batch, err, _ := next(); watching.Err() == nil; batch, err, _ = next() {
			for _, change := range must(batch, err).Changes {
				deliver(string(change.Value))
			}
		}
	}()
}

// Commits in one phase are the fastest of client-go, but not its default.
func (db txnStore) transfer(from, to string) {
	for {
		transaction := must(db.Begin())
		transaction.SetEnable1PC(true)
		transaction.SetEnableAsyncCommit(true)
		rows := must(transaction.BatchGet(ctx, [][]byte{[]byte(from), []byte(to)}))
		check(transaction.Set([]byte(from), plus(rows[from].Value, -1)))
		check(transaction.Set([]byte(to), plus(rows[to].Value, 1)))
		if err := transaction.Commit(ctx); !tikverr.IsErrWriteConflict(err) {
			check(err)
			return
		}
	}
}
