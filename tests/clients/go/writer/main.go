// Writes through client-go, as tests/bench/zones_clients.py describes.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
)

func main() {
	// By default the client logs to stdout, where each line counts as a write.
	logger, properties, err := log.InitLoggerWithWriteSyncer(&log.Config{Level: "info"}, os.Stderr, os.Stderr)
	check(err)
	log.ReplaceGlobals(logger, properties)

	write := connect(os.Args[1], strings.Split(os.Getenv("FLOTILLA_ENDPOINTS"), ","))
	for number := 0; ; number++ {
		key := fmt.Sprint(os.Getenv("KEY_PREFIX"), number)
		if err := write([]byte(key), []byte("value")); err != nil {
			fmt.Fprintln(os.Stderr, err)
		} else {
			fmt.Println("written")
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func connect(kind string, endpoints []string) func(key, value []byte) error {
	ctx := context.Background()
	if kind == "raw" {
		client, err := rawkv.NewClientWithOpts(ctx, endpoints)
		check(err)
		return func(key, value []byte) error { return client.Put(ctx, key, value) }
	}
	client, err := txnkv.NewClient(endpoints)
	check(err)
	return func(key, value []byte) error {
		transaction, err := client.Begin()
		if err != nil {
			return err
		}
		check(transaction.Set(key, value))
		return transaction.Commit(ctx)
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
