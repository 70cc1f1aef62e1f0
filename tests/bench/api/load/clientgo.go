// Transfers through TiKV's client-go, which sends each request to the leader of its region.

package main

import (
	"os"

	"github.com/pingcap/log"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
)

type clientGoLedger struct{ client *txnkv.Client }

func connectClientGo(endpoints []string) clientGoLedger {
	// By default the client logs to stdout, which belongs to the figures.
	logger, properties, err := log.InitLoggerWithWriteSyncer(&log.Config{Level: "error"}, os.Stderr, os.Stderr)
	check(err)
	log.ReplaceGlobals(logger, properties)
	return clientGoLedger{must(txnkv.NewClient(endpoints))}
}

// begin turns on the commits in one phase, which are the fastest of client-go but not its default.
func (l clientGoLedger) begin() *txnkv.KVTxn {
	transaction := must(l.client.Begin())
	transaction.SetEnable1PC(true)
	transaction.SetEnableAsyncCommit(true)
	return transaction
}

func (l clientGoLedger) putAll(pairs []pair) {
	transaction := l.begin()
	for _, pair := range pairs {
		check(transaction.Set([]byte(pair.key), pair.value))
	}
	check(transaction.Commit(ctx))
}

func (l clientGoLedger) values(prefix string) (values [][]byte) {
	rows, err := l.begin().Iter([]byte(prefix), kv.PrefixNextKey([]byte(prefix)))
	for ; err == nil && rows.Valid(); err = rows.Next() {
		values = append(values, rows.Value())
	}
	return must(values, err)
}

func (l clientGoLedger) transfer(from, to string) {
	for {
		transaction := l.begin()
		rows := must(transaction.BatchGet(ctx, [][]byte{[]byte(from), []byte(to)}))
		check(transaction.Set([]byte(from), decimal(number(rows[from].Value)-1)))
		check(transaction.Set([]byte(to), decimal(number(rows[to].Value)+1)))
		if err := transaction.Commit(ctx); !tikverr.IsErrWriteConflict(err) {
			check(err)
			return
		}
	}
}
