// The operations that are measured, and the checks of their results. They are the same for all systems.

package main

import (
	"bytes"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
)

const (
	keyCount     = 10_000
	valueBytes   = 256
	firstBalance = 1_000
	// By default, a transaction of etcd may have 128 operations.
	batchKeys = 125
)

type pair struct {
	key   string
	value []byte
}

// A ledger has what transfers need. Like those of a store, its methods end the program if they fail.
type ledger interface {
	// putAll writes in one transaction.
	putAll(pairs []pair)
	// values returns those of the keys with the prefix, in the order of the keys.
	values(prefix string) [][]byte
	// transfer reads both accounts in one request, and moves 1. It begins again after a conflict.
	transfer(from, to string)
}

type store interface {
	ledger
	// versions is like values.
	versions(prefix string) []uint64
	get(key string) []byte
	put(key string, value []byte)
	// putIf requires the key to have this version, and returns the new one.
	putIf(key string, value []byte, version uint64) uint64
	increment(key string)
}

type workload struct {
	operate func(caller int)
	// verify runs after the last operation has ended.
	verify func()
}

func prepare(system ledger, operation, prefix string, callers int) workload {
	if operation == "transfer" {
		return transfers(system, prefix)
	}
	db, isStore := system.(store)
	if !isStore {
		log.Fatal("this system only makes transfers")
	}
	if operation == "add" {
		return adds(db, prefix)
	}
	// Random values keep the servers from compressing them.
	random := make([]byte, keyCount*valueBytes)
	must(rand.NewChaCha8([32]byte{}).Read(random))
	values := slices.Collect(slices.Chunk(random, valueBytes))
	keys := fill(db, prefix, values)
	versions := db.versions(prefix)
	anyValue := func() []byte { return values[rand.N(keyCount)] }
	operate, isKnown := map[string]func(int){
		"put": func(int) { db.put(keys[rand.N(keyCount)], anyValue()) },
		"cas": func(caller int) {
			// Each caller has keys of its own, so every condition must hold.
			index := rand.N(keyCount/callers)*callers + caller
			versions[index] = db.putIf(keys[index], anyValue(), versions[index])
		},
		"get": func(int) {
			if index := rand.N(keyCount); !bytes.Equal(db.get(keys[index]), values[index]) {
				log.Fatalf("the key %s has a wrong value", keys[index])
			}
		},
	}[operation]
	if !isKnown {
		log.Fatalf("%q is not an operation of this program", operation)
	}
	return workload{operate, func() {}}
}

// fill writes a key for each value. The keys ascend.
func fill(db ledger, prefix string, values [][]byte) (keys []string) {
	for batch := range slices.Chunk(values, batchKeys) {
		var pairs []pair
		for _, value := range batch {
			key := fmt.Sprintf("%s%05d", prefix, len(keys))
			keys, pairs = append(keys, key), append(pairs, pair{key, value})
		}
		db.putAll(pairs)
	}
	return keys
}

// transfers checks each balance and with that the sum, which alone would hide a lost or repeated transfer.
func transfers(db ledger, prefix string) workload {
	accounts := fill(db, prefix, slices.Repeat([][]byte{decimal(firstBalance)}, keyCount))
	changes := make([]atomic.Int64, keyCount)
	operate := func(int) {
		from := rand.N(keyCount)
		to := (from + 1 + rand.N(keyCount-1)) % keyCount
		db.transfer(accounts[from], accounts[to])
		changes[from].Add(-1)
		changes[to].Add(1)
	}
	verify := func() {
		balances := db.values(prefix)
		if len(balances) != keyCount {
			log.Fatalf("there are %d accounts instead of %d", len(balances), keyCount)
		}
		for index, balance := range balances {
			if expected := firstBalance + changes[index].Load(); number(balance) != expected {
				log.Fatalf("the account %s has %s instead of %d", accounts[index], balance, expected)
			}
		}
	}
	return workload{operate, verify}
}

func adds(db store, counter string) workload {
	db.put(counter, decimal(0))
	var count atomic.Int64
	operate := func(int) {
		db.increment(counter)
		count.Add(1)
	}
	verify := func() {
		if stored := number(db.get(counter)); stored != count.Load() {
			log.Fatalf("the counter is %d after %d adds", stored, count.Load())
		}
	}
	return workload{operate, verify}
}

func number(value []byte) int64 {
	return must(strconv.ParseInt(string(value), 10, 64))
}

func decimal(number int64) []byte {
	return strconv.AppendInt(nil, number, 10)
}
