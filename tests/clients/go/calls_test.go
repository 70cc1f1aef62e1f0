package clients

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
	"github.com/tikv/client-go/v2/txnkv/txnsnapshot"
)

func table(name string, count, valueBytes int) (rows []row) {
	for i := 0; i < count; i++ {
		rows = append(rows, row{key("%s/%06d", name, i), bytes.Repeat([]byte{byte(i)}, valueBytes)})
	}
	return rows
}

func columns(rows []row) (keys, values [][]byte) {
	for _, row := range rows {
		keys, values = append(keys, row.key), append(values, row.value)
	}
	return keys, values
}

func requireRows(found, expected []row) {
	require(len(found) == len(expected), "%d rows of %d", len(found), len(expected))
	for i, row := range expected {
		require(bytes.Equal(found[i].key, row.key) && bytes.Equal(found[i].value, row.value), "the row %s differs", row.key)
	}
}

func buffer(rows []row) *txnkv.KVTxn {
	txn := must(store.Begin())
	for _, row := range rows {
		check(txn.Set(row.key, row.value))
	}
	return txn
}

// prewrite leaves the locks of a transaction for a minute. The first row is the primary.
func prewrite(rows []row) transaction.CommitterProbe {
	committer := must(transaction.TxnProbe{KVTxn: buffer(rows)}.NewCommitter(0))
	committer.SetLockTTL(60_000)
	check(committer.PrewriteAllMutations(ctx))
	return committer
}

// The client takes a row that is missing in a response for one that does not exist. Each table has 6 MB, which is more
// than a gRPC message usually holds.
func TestLargeReadsReturnEveryRow(t *testing.T) {
	for name, rows := range map[string][]row{
		"small":  table("small", 1_200, 5_000),
		"medium": table("medium", 60, 100_000),
		"large":  table("large", 6, 1_000_000),
	} {
		keys, values := columns(rows)
		check(raw.BatchPut(ctx, keys, values))
		requireRows(rawScan(name), rows)

		check(buffer(rows).Commit(ctx))
		for _, pageRows := range []int{256, 10_240} {
			snapshot := store.GetSnapshot(now())
			snapshot.SetScanBatchSize(pageRows)
			requireRows(must(scan(snapshot, name)), rows)
		}
		found := must(store.GetSnapshot(now()).BatchGet(ctx, keys))
		for _, row := range rows {
			require(bytes.Equal(bytesOf(found[string(row.key)]), row.value), "the row %s differs", row.key)
		}
	}
}

func TestRawCallsSpanRegions(t *testing.T) {
	rows := table("span", 9, 10)
	keys, values := columns(rows)
	check(raw.BatchPut(ctx, keys, values))
	// The raw client learns of the new regions from the errors of the stores.
	must(store.SplitRegions(ctx, [][]byte{keys[3], keys[6]}, false, nil))
	requireRows(rawScan("span"), rows)
	start, end := keysUnder("span")
	reversed, _, err := raw.ReverseScan(ctx, end, start, 100)
	check(err)
	require(len(reversed) == 9 && bytes.Equal(reversed[0], keys[8]), "the reverse scan returns %s", reversed)
	require(must(raw.Checksum(ctx, start, end)).TotalKvs == 9, "the checksum does not count 9 keys")

	previous, swapped, err := raw.CompareAndSwap(ctx, keys[0], []byte("other"), []byte("new"))
	require(err == nil && !swapped && bytes.Equal(previous, values[0]), "a wrong comparison: %q, %v, %v", previous, swapped, err)
	_, swapped, err = raw.CompareAndSwap(ctx, keys[0], values[0], []byte("new"))
	require(err == nil && swapped, "a right comparison: %v, %v", swapped, err)

	check(raw.PutWithTTL(ctx, keys[8], values[8], 3600))
	ttl := *must(raw.GetKeyTTL(ctx, keys[8]))
	require(0 < ttl && ttl <= 3600, "the time to live is %d", ttl)

	check(raw.DeleteRange(ctx, keys[1], keys[8]))
	requireRows(rawScan("span"), []row{{keys[0], []byte("new")}, rows[8]})
}

// After a region error the client would repeat the write for 20 seconds, and then return an error without the cause.
func TestATooLargeValueIsRefusedByName(t *testing.T) {
	err := raw.Put(ctx, key("huge"), make([]byte, 16<<20))
	require(err != nil && strings.Contains(err.Error(), "value"), "the error is %v", err)
	require(must(raw.Get(ctx, key("huge"))) == nil, "the value was written")
}

// The client does this by itself before a very large transaction.
func TestRegionsAreSplitAndScattered(t *testing.T) {
	rows := table("split", 9, 10)
	boundaries := [][]byte{rows[2].key, rows[4].key, rows[6].key}
	ids := must(store.SplitRegions(ctx, boundaries, true, nil))
	require(len(ids) == 3, "the new regions are %v", ids)
	for _, id := range ids {
		check(store.WaitScatterRegionFinish(ctx, id, 0))
	}
	check(buffer(rows).Commit(ctx))
	requireRows(must(scan(store.GetSnapshot(now()), "split")), rows)
	for _, boundary := range boundaries {
		start := must(store.GetRegionCache().LocateKey(backoffer(), boundary)).StartKey
		require(bytes.Equal(start, boundary), "the region of %s starts at %s", boundary, start)
	}
	ids = must(store.SplitRegions(ctx, boundaries, true, nil))
	require(len(ids) == 0, "a second split creates %v", ids)
}

func TestReadCommittedIgnoresLocks(t *testing.T) {
	rows := table("committed", 2, 10)
	check(buffer(rows).Commit(ctx))
	prewrite(table("committed", 3, 20))
	snapshot := store.GetSnapshot(now())
	snapshot.SetIsolationLevel(txnsnapshot.RC)
	requireRows(must(scan(snapshot, "committed")), rows)
}

func TestADeadlockIsReported(t *testing.T) {
	lock := func(txn *txnkv.KVTxn, number int) error {
		return txn.LockKeys(ctx, kv.NewLockCtx(txn.StartTS(), kv.LockAlwaysWait, time.Now()), key("deadlock/%d", number))
	}
	txns := []*txnkv.KVTxn{must(store.Begin()), must(store.Begin())}
	for i, txn := range txns {
		txn.SetPessimistic(true)
		check(lock(txn, i))
	}
	results := make(chan error)
	for i, txn := range txns {
		go func(txn *txnkv.KVTxn, other int) {
			err := lock(txn, other)
			check(txn.Rollback())
			results <- err
		}(txn, 1-i)
	}
	var deadlock *tikverr.ErrDeadlock
	first, second := <-results, <-results
	require(errors.As(first, &deadlock) || errors.As(second, &deadlock), "the errors are %v and %v", first, second)
}
