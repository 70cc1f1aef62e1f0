// Makes and measures the calls of tests/bench/run, on clusters that are running.
//
//	bench           prints the rows
//	bench SETTINGS  measures rows, and prints the figures of each
//
// The settings and each line of the output are JSON. A failed call or a wrong answer ends the program with exit code 1.
//
// A row of the suite "calls" times one call, and is named API/CALL or API/CALL/VARIANT. A row of the suite "loads" lets
// callers repeat an operation, and is named load/API/OPERATION-CALLERS, again with an optional variant. The rows of one
// cluster share data, and run in the order of their tables: first those that read, and last those that destroy data.
// Each row can also run alone.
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

	tikvlog "github.com/pingcap/log"
)

// This is the target of each row that has none of its own.
const defaultTarget = 2

var started = time.Now()

var ctx = context.Background()

var settings struct {
	Rows []string `json:"rows"`
	// The first cluster is the one that is measured. A second one is its reference.
	Clusters []*cluster `json:"clusters"`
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

// The figures of a row on one side have the names of FIGURES in tests/bench/report.py. Times are in seconds.
type figures map[string]float64

type row struct {
	name string
	// A row has either a trial or a load.
	run  trial
	load func(s *side) figures
	// The floor runs on etcd in place of run. Without one, run serves for both systems.
	floor *floor
	// The target is the highest acceptable ratio of a trial's times. Rows with one of their own are headline rows.
	target     float64
	isHeadline bool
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
	suite, name string
	rows        []row
}{
	{"loads", "idle", []row{{name: "load/idle", load: idles}}},
	{"loads", "stores", slices.Concat(loadRows(keysAPI, keysLoads), loadRows(txnAPI, txnLoads),
		loadRows(rawAPI, basicLoads))},
	{"loads", "gateway", loadRows(etcdAPI, basicLoads)},
	{"calls", "gateway", slices.Concat(rangeRows, rowsOf(readShapes, etcdAPI), etcdCommandRows,
		rowsOf(writeShapes, etcdAPI), writeRows, watchRows, leaseRows, lockRows, queueRows, pastRows, maintenanceRows,
		deletionRows)},
	{"calls", "stores", slices.Concat(rowsOf(readShapes, keysAPI, rawAPI, txnAPI), readCommandRows,
		rowsOf(writeShapes, keysAPI, rawAPI, txnAPI), keysRows, tikvRows, writeCommandRows, clusterCommandRows,
		destructionRows)},
	{"calls", "members", slices.Concat(authRows, memberRows)},
}

func main() {
	log.SetFlags(0)
	if len(os.Args) == 1 {
		listRows()
		return
	}
	check(json.Unmarshal([]byte(os.Args[1]), &settings, json.RejectUnknownMembers(true)))
	quietenClientGo()
	makeItems()
	sides := mapped(settings.Clusters, newSide)
	for _, group := range groups {
		for _, row := range group.rows {
			if slices.Contains(settings.Rows, row.name) {
				printLine(map[string]any{"row": row.name, "figures": measure(row, sides)})
			}
		}
	}
}

// By default, client-go logs its routine work to stdout.
func quietenClientGo() {
	logger, properties, err := tikvlog.InitLoggerWithWriteSyncer(&tikvlog.Config{Level: "error"}, os.Stderr, os.Stderr)
	check(err)
	tikvlog.ReplaceGlobals(logger, properties)
}

func listRows() {
	for _, group := range groups {
		for _, row := range group.rows {
			printLine(map[string]any{
				"name":        row.name,
				"suite":       group.suite,
				"group":       group.name,
				"beside":      cmp.Or(row.floor, &floor{description: "etcd"}).description,
				"target":      cmp.Or(row.target, defaultTarget),
				"is_headline": row.isHeadline || row.target != 0,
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
