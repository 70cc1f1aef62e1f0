// Drives the Go client for tests/clients/api/run. It answers each line of JSON on stdin with one on stdout.
//
// With the argument `fixture`, it instead writes and reads a key on a cluster of the package flotillatest.
package main

import (
	"bufio"
	"context"
	"encoding/json/v2"
	"fmt"
	"io"
	"iter"
	"os"
	"strings"
	"time"

	"flotilla.invalid/flotilla"
	"flotilla.invalid/flotilla/flotillatest"
)

var (
	ctx   = context.Background()
	stdin = bufio.NewReader(os.Stdin)
)

func main() {
	if len(os.Args) > 1 && os.Args[1] == "fixture" {
		tryFixture()
		return
	}
	driver := driver{db: connect()}
	for {
		line, err := stdin.ReadBytes('\n')
		if err == io.EOF {
			check(driver.db.Close())
			return
		}
		check(err)
		var next request
		check(json.Unmarshal(line, &next))
		answer, err := driver.serve(next)
		if err != nil {
			answer = failed(err)
		}
		if finishBackground != nil {
			answer["late_read_failed"] = finishBackground()
		}
		reply(answer)
	}
}

func tryFixture() {
	cluster := must(flotillatest.Start())
	must(cluster.DB.Put(ctx, "key", []byte("ok")))
	row, _, err := cluster.DB.Get(ctx, "key")
	check(err)
	check(cluster.Close())
	fmt.Println(string(row.Value))
}

func connect() *flotilla.DB {
	options := []flotilla.Option{flotilla.WithTimeout(must(time.ParseDuration(os.Getenv("TIMEOUT_SECONDS") + "s")))}
	if ca := os.Getenv("TLS_CA"); ca != "" {
		config := must(flotilla.LoadTLS(ca, os.Getenv("TLS_CERT"), os.Getenv("TLS_KEY")))
		options = append(options, flotilla.WithTLS(config))
	}
	return must(flotilla.Connect(strings.Split(os.Getenv("ENDPOINTS"), ","), options...))
}

func reply(answer object) {
	must(os.Stdout.Write(append(must(json.Marshal(answer)), '\n')))
}

type driver struct {
	db    *flotilla.DB
	watch *watch
}

func (d *driver) serve(r request) (object, error) {
	key := string(r.Key)
	switch r.Op {
	case "get":
		row, err := get(d.db, r, withVersion)
		return object{"row": row}, err
	case "get_many":
		rows, err := getMany(d.db, r, withVersion)
		return object{"rows": rows}, err
	case "scan":
		return d.scanSnapshot(r)
	case "put":
		if r.IfVersion != nil {
			return committed(d.db.PutIf(ctx, key, []byte(r.Value), *r.IfVersion))
		}
		return committed(d.db.Put(ctx, key, []byte(r.Value)))
	case "delete":
		if r.IfVersion != nil {
			return committed(d.db.DeleteIf(ctx, key, *r.IfVersion))
		}
		return committed(d.db.Delete(ctx, key))
	case "delete_range":
		return committed(d.db.DeleteRange(ctx, r.keyRange()))
	case "add":
		return committed(d.db.Add(ctx, key, r.Amount))
	case "transact":
		return transact(d.db, r.Steps)
	case "watch":
		d.watch.stop()
		d.watch = startWatch(d.db, r)
		return object{}, d.watch.waitUntil(0)
	case "changes":
		if err := d.watch.waitUntil(r.Until); err != nil {
			return nil, err
		}
		return object{"batches": d.watch.take()}, nil
	case "unwatch":
		d.watch.stop()
		return object{}, nil
	}
	panic("unknown operation " + r.Op)
}

func (d *driver) scanSnapshot(r request) (answer object, err error) {
	snapshot := d.db.SnapshotAt(r.At)
	if r.At == "" {
		if snapshot, err = d.db.Snapshot(ctx); err != nil {
			return nil, err
		}
	}
	rows, err := scan(snapshot, r, withVersion)
	return object{"rows": rows, "at": snapshot.At}, err
}

// A reader is a client, a snapshot or a transaction.
type reader interface {
	Get(context.Context, string) (flotilla.Row, bool, error)
	GetMany(context.Context, ...string) ([]flotilla.Row, error)
	Scan(context.Context, flotilla.Range, ...flotilla.ScanOption) iter.Seq2[flotilla.Row, error]
}

func get(from reader, r request, format func(flotilla.Row) []any) (any, error) {
	row, found, err := from.Get(ctx, string(r.Key))
	if !found {
		return nil, err
	}
	return format(row), err
}

func getMany(from reader, r request, format func(flotilla.Row) []any) (formatted [][]any, err error) {
	rows, err := from.GetMany(ctx, r.keys()...)
	for _, row := range rows {
		formatted = append(formatted, format(row))
	}
	return formatted, err
}

func scan(from reader, r request, format func(flotilla.Row) []any) (formatted [][]any, err error) {
	for row, err := range from.Scan(ctx, r.keyRange(), r.scanOptions()...) {
		if err != nil {
			return nil, err
		}
		formatted = append(formatted, format(row))
	}
	return formatted, nil
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](result T, err error) T {
	check(err)
	return result
}
