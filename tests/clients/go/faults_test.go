package clients

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
)

const (
	accounts = 10
	// A commit gives up after this time, so that some commits fail while the cluster has no majority.
	commitTimeout = 4 * time.Second
)

// A worker repeats one operation, and counts the results.
type worker struct {
	name                string
	operation           func(number int) error
	attempts, successes atomic.Int64
}

// TestFaults runs a bank and raw writes until stdin ends, and then checks the data. ../run describes the commands.
func TestFaults(t *testing.T) {
	var bank bank
	var acknowledged []int
	workers := []*worker{
		{name: "audit", operation: audit},
		{name: "raw", operation: func(number int) error {
			err := putAndGet(number)
			if err == nil {
				acknowledged = append(acknowledged, number)
			}
			return err
		}},
	}
	for _, mode := range []string{"two-phase", "async", "one-phase", "pessimistic"} {
		mode := mode
		workers = append(workers, &worker{name: mode, operation: func(number int) error { return bank.transfer(mode, number) }})
	}

	var stopped atomic.Bool
	var running sync.WaitGroup
	for _, w := range workers {
		running.Add(1)
		go func(w *worker) {
			defer running.Done()
			for number := 0; !stopped.Load(); number++ {
				if err := w.operation(number); err == nil {
					w.successes.Add(1)
				} else {
					fmt.Fprintf(os.Stderr, "%s %d: %v\n", w.name, number, err)
				}
				w.attempts.Add(1)
				time.Sleep(50 * time.Millisecond)
			}
		}(w)
	}
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); fmt.Println("done") {
		switch commands.Text() {
		case "succeed":
			for _, w := range workers {
				// The first of them may have started before the command.
				for target := w.successes.Load() + 3; w.successes.Load() < target; {
					time.Sleep(10 * time.Millisecond)
				}
			}
		case "time out":
			time.Sleep(commitTimeout + time.Second)
		default:
			t.Fatalf("unknown command %q", commands.Text())
		}
	}
	stopped.Store(true)
	running.Wait()

	bank.verify()
	found := map[string]string{}
	for _, row := range rawScan("raw") {
		found[string(row.key)] = string(row.value)
	}
	for _, number := range acknowledged {
		require(found[string(rawKey(number))] == strconv.Itoa(number), "the raw write %d is lost", number)
	}
}

func rawKey(number int) []byte {
	return key("raw/%d/%d", number%10, number)
}

func putAndGet(number int) error {
	if err := raw.Put(ctx, rawKey(number), []byte(strconv.Itoa(number))); err != nil {
		return err
	}
	value, err := raw.Get(ctx, rawKey(number))
	require(err != nil || string(value) == strconv.Itoa(number), "a read after the raw write %d returns %q", number, value)
	return err
}

// Accounts start at 0. Each transfer moves 1, and writes a receipt with the numbers of its two accounts.
type bank struct {
	// Maps the key of a receipt to whether the commit succeeded. Undetermined commits have no entry.
	committed sync.Map
}

func (b *bank) transfer(mode string, number int) error {
	from := rand.Intn(accounts)
	to := (from + 1 + rand.Intn(accounts-1)) % accounts
	receipt := key("receipt/%s/%d", mode, number)
	keys := [][]byte{key("account/%d", from), key("account/%d", to)}

	txn, err := store.Begin()
	if err != nil {
		return err
	}
	txn.SetEnableAsyncCommit(mode == "async")
	txn.SetEnable1PC(mode == "one-phase")
	if mode == "pessimistic" {
		txn.SetPessimistic(true)
		err = txn.LockKeys(ctx, kv.NewLockCtx(txn.StartTS(), 1000, time.Now()), append(keys, receipt)...)
	}
	if err == nil {
		err = add(txn, keys[0], -1)
	}
	if err == nil {
		err = add(txn, keys[1], 1)
	}
	if err != nil {
		b.committed.Store(string(receipt), false)
		_ = txn.Rollback()
		return err
	}
	check(txn.Set(receipt, []byte(fmt.Sprint(from, to))))

	limited, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	if err = txn.Commit(limited); !errors.Is(err, tikverr.ErrResultUndetermined) {
		b.committed.Store(string(receipt), err == nil)
	}
	return err
}

func add(txn *txnkv.KVTxn, account []byte, amount int) error {
	value, err := txn.Get(ctx, account)
	if err == nil {
		amount += must(strconv.Atoi(string(bytesOf(value))))
	} else if !tikverr.IsErrNotFound(err) {
		return err
	}
	return txn.Set(account, []byte(strconv.Itoa(amount)))
}

func audit(int) error {
	timestamp, err := store.GetTimestamp(ctx)
	if err != nil {
		return err
	}
	rows, err := scan(store.GetSnapshot(timestamp), "account")
	sum := 0
	for _, row := range rows {
		sum += must(strconv.Atoi(string(row.value)))
	}
	require(err != nil || sum == 0, "the sum at %d is %d: %s", timestamp, sum, rows)
	return err
}

// verify checks that the receipts are those of the successful commits, and that they add up to the balances.
func (b *bank) verify() {
	snapshot := store.GetSnapshot(now())
	found, balances := map[string]bool{}, map[string]int{}
	for _, receipt := range must(scan(snapshot, "receipt")) {
		var from, to int
		must(fmt.Sscan(string(receipt.value), &from, &to))
		found[string(receipt.key)] = true
		balances[string(key("account/%d", from))]--
		balances[string(key("account/%d", to))]++
	}
	b.committed.Range(func(receipt, committed any) bool {
		exists := found[receipt.(string)]
		require(exists == committed, "%s: the commit succeeded: %v, it took effect: %v", receipt, committed, exists)
		return true
	})
	rows := must(scan(snapshot, "account"))
	require(len(rows) == len(balances), "the accounts are %s, the receipts add up to %v", rows, balances)
	for _, row := range rows {
		require(string(row.value) == strconv.Itoa(balances[string(row.key)]), "the accounts are %s, the receipts add up to %v", rows, balances)
	}
}
