// Runs the steps of a transaction.

package main

import (
	"cmp"
	"errors"
	"strconv"
	"sync"

	"flotilla.invalid/flotilla"
)

func transact(db *flotilla.DB, steps []request) (object, error) {
	results, runs := make([]any, len(steps)), 0
	commit, err := db.Transact(ctx, func(tx *flotilla.Tx) (err error) {
		runs++
		for index, step := range steps {
			if results[index], err = runStep(tx, step, runs == 1); err != nil {
				return err
			}
		}
		return nil
	})
	return object{"results": results, "runs": runs, "at": commit.At}, err
}

func runStep(tx *flotilla.Tx, step request, isFirstRun bool) (any, error) {
	switch step.Op {
	case "get":
		return get(tx, step, pair)
	case "get_many":
		return getMany(tx, step, pair)
	case "scan":
		return scan(tx, step, pair)
	case "put":
		tx.Put(string(step.Key), []byte(step.Value))
	case "delete":
		tx.Delete(string(step.Key))
	case "delete_range":
		tx.DeleteRange(step.keyRange())
	case "add":
		tx.Add(string(step.Key), step.Amount)
	case "transfer":
		return nil, transfer(tx, string(step.From), string(step.To), step.Amount)
	case "first":
		for row, err := range tx.Scan(ctx, step.keyRange()) {
			return pair(row), err
		}
	case "background":
		startBackground(tx, step.keyRange())
	case "spawn":
		go tx.Get(ctx, string(step.Key))
	case "pause":
		if isFirstRun {
			reply(object{"paused": true})
			must(stdin.ReadBytes('\n'))
		}
	case "fail":
		return nil, errOwn
	default:
		panic("unknown step " + step.Op)
	}
	return nil, nil
}

// finishBackground lets the loop of the step `background` go on, and reports whether its late reads were refused.
var finishBackground func() bool

func startBackground(tx *flotilla.Tx, keys flotilla.Range) {
	hasRow, mayGoOn, hasFailed := make(chan struct{}), make(chan struct{}), make(chan bool)
	go func() {
		var getError, scanError error
		for row, err := range tx.Scan(ctx, keys) {
			if scanError = err; err == nil {
				close(hasRow)
				<-mayGoOn
				_, _, getError = tx.Get(ctx, row.Key)
				// The run has failed, so this must not panic.
				tx.Delete(row.Key)
			}
		}
		hasFailed <- errors.Is(getError, flotilla.ErrRefused) && errors.Is(scanError, flotilla.ErrRefused)
	}()
	finishBackground = func() bool {
		finishBackground = nil
		close(mayGoOn)
		return <-hasFailed
	}
	<-hasRow
}

func transfer(tx *flotilla.Tx, from, to string, amount int64) error {
	var balances [2]int64
	var failures [2]error
	var readers sync.WaitGroup
	for index, key := range []string{from, to} {
		readers.Go(func() {
			row, found, err := tx.Get(ctx, key)
			if failures[index] = err; found {
				balances[index] = must(strconv.ParseInt(string(row.Value), 10, 64))
			}
		})
	}
	readers.Wait()
	if err := cmp.Or(failures[:]...); err != nil {
		return err
	}
	tx.Put(from, strconv.AppendInt(nil, balances[0]-amount, 10))
	tx.Put(to, strconv.AppendInt(nil, balances[1]+amount, 10))
	return nil
}
