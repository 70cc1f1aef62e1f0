// Times calls on one cluster of Flotilla and one of etcd, for tests/bench/api/time-calls.
//
//	calls           prints the rows
//	calls SETTINGS  measures rows, and prints the times of each
//
// The settings and each line of the output are JSON. A failed call or a wrong answer ends the program with exit code 1.
//
// A row is named API/CALL or API/CALL/VARIANT. The rows of one cluster share data, and run in the order of their
// tables: first those that read, and last those that destroy data. Each row can also run alone.
package main

import (
	"cmp"
	"context"
	"encoding/json/v2"
	"fmt"
	"log"
	"os"
	"slices"
	"time"
)

// This is the target of each row that has none of its own.
const defaultTarget = 2

var started = time.Now()

var ctx = context.Background()

var settings struct {
	Rows []string `json:"rows"`
	// These two are the clients' endpoints.
	Flotilla []string `json:"flotilla"`
	Etcd     []string `json:"etcd"`
	// Pids has the servers of both clusters.
	Pids   []int  `json:"pids"`
	Binary string `json:"binary"`
	// Directory takes the files of commands.
	Directory string `json:"directory"`
	// Size is the number of items. All other amounts are fixed shares of it.
	Size    int     `json:"size"`
	IsAged  bool    `json:"is_aged"`
	Seconds float64 `json:"seconds"`
	Seed    uint64  `json:"seed"`
}

// A trial makes one call, or one series of calls, and checks the answers.
type trial func(s *side)

type row struct {
	name string
	run  trial
	// The floor runs on etcd in place of run. Without one, run serves for both systems.
	floor *floor
	// The target is the highest acceptable ratio of the times. Rows with one of their own are the headline rows.
	target float64
	// A row that destroys its data has only one trial.
	isSingle bool
	// A long row runs only on request.
	isLong bool
}

type floor struct {
	description string
	run         trial
}

// Each group of rows has clusters of its own, so that a node's gateway does not compete with the other APIs.
var groups = []struct {
	name string
	rows []row
}{
	{"gateway", slices.Concat(rangeRows, rowsOf(readShapes, etcdAPI), etcdCommandRows, rowsOf(writeShapes, etcdAPI),
		writeRows, watchRows, leaseRows, lockRows, queueRows, pastRows, maintenanceRows, deletionRows)},
	{"stores", slices.Concat(rowsOf(readShapes, keysAPI, rawAPI, txnAPI), readCommandRows,
		rowsOf(writeShapes, keysAPI, rawAPI, txnAPI), keysRows, tikvRows, writeCommandRows, clusterCommandRows,
		destructionRows)},
	{"members", slices.Concat(authRows, memberRows)},
}

func main() {
	log.SetFlags(0)
	if len(os.Args) == 1 {
		listRows()
		return
	}
	check(json.Unmarshal([]byte(os.Args[1]), &settings, json.RejectUnknownMembers(true)))
	makeItems()
	ours, theirs := newSide(settings.Flotilla, true), newSide(settings.Etcd, false)
	for _, group := range groups {
		for _, row := range group.rows {
			if slices.Contains(settings.Rows, row.name) {
				watchdog := time.AfterFunc(10*time.Minute, func() { log.Fatal("the row did not end") })
				seconds := measure(row, ours, theirs)
				watchdog.Stop()
				printLine(map[string]any{"row": row.name, "seconds": seconds})
			}
		}
	}
}

func listRows() {
	for _, group := range groups {
		for _, row := range group.rows {
			printLine(map[string]any{
				"name":        row.name,
				"group":       group.name,
				"beside":      cmp.Or(row.floor, &floor{description: "etcd"}).description,
				"target":      cmp.Or(row.target, defaultTarget),
				"is_headline": row.target != 0,
				"is_long":     row.isLong,
			})
		}
	}
}

func printLine(fields map[string]any) {
	fmt.Printf("%s\n", must(json.Marshal(fields, json.Deterministic(true))))
}

func require(holds bool, format string, arguments ...any) {
	if !holds {
		log.Fatalf(format, arguments...)
	}
}

func requireEqual[T comparable](what string, actual, expected T) {
	require(actual == expected, "%s is %v instead of %v", what, actual, expected)
}

func check(err error) {
	require(err == nil, "%v", err)
}

func must[T any](result T, err error) T {
	check(err)
	return result
}
