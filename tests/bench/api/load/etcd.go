// The operations through etcd's client. Its reads are linearizable, and its transactions are those of its STM.

package main

import (
	"log"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

type etcdStore struct{ client *etcd.Client }

func connectEtcd(endpoints []string) etcdStore {
	return etcdStore{must(etcd.New(etcd.Config{Endpoints: endpoints}))}
}

func (s etcdStore) putAll(pairs []pair) {
	var puts []etcd.Op
	for _, pair := range pairs {
		puts = append(puts, etcd.OpPut(pair.key, string(pair.value)))
	}
	must(s.client.Txn(ctx).Then(puts...).Commit())
}

func (s etcdStore) values(prefix string) (values [][]byte) {
	for _, row := range must(s.client.Get(ctx, prefix, etcd.WithPrefix())).Kvs {
		values = append(values, row.Value)
	}
	return values
}

func (s etcdStore) transfer(from, to string) {
	must(concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
		addInSTM(stm, from, -1)
		addInSTM(stm, to, 1)
		return nil
	}, concurrency.WithIsolation(concurrency.Serializable), concurrency.WithPrefetch(from, to)))
}

func (s etcdStore) versions(prefix string) (versions []uint64) {
	for _, row := range must(s.client.Get(ctx, prefix, etcd.WithPrefix(), etcd.WithKeysOnly())).Kvs {
		versions = append(versions, uint64(row.ModRevision))
	}
	return versions
}

func (s etcdStore) get(key string) []byte {
	rows := must(s.client.Get(ctx, key)).Kvs
	if len(rows) == 0 {
		log.Fatalf("the key %s is missing", key)
	}
	return rows[0].Value
}

func (s etcdStore) put(key string, value []byte) {
	must(s.client.Put(ctx, key, string(value)))
}

func (s etcdStore) putIf(key string, value []byte, version uint64) uint64 {
	condition := etcd.Compare(etcd.ModRevision(key), "=", int64(version))
	response := must(s.client.Txn(ctx).If(condition).Then(etcd.OpPut(key, string(value))).Commit())
	if !response.Succeeded {
		log.Fatalf("the key %s does not have the version %d", key, version)
	}
	return uint64(response.Header.Revision)
}

func (s etcdStore) increment(key string) {
	must(concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
		addInSTM(stm, key, 1)
		return nil
	}, concurrency.WithIsolation(concurrency.Serializable)))
}

func addInSTM(stm concurrency.STM, key string, amount int64) {
	stm.Put(key, string(decimal(number([]byte(stm.Get(key)))+amount)))
}
