// This program runs go-ycsb's workload with its drivers for TiKV and etcd. The arguments are
// go-ycsb's properties as name=value, and the property db names the driver.
//
// go-ycsb's own command compiles twenty drivers, and goes on after a failed operation. This program
// ends with exit code 1 at the first one. It prints one line when it has connected and go-ycsb's
// warmuptime is over, and one when all operations have succeeded. go-ycsb's summary of the
// latencies follows.
//
// These properties are additions:
//
//	warmupreads=N      reads the first N records before the first line, which fills the cache of regions
//	seconds=N          begins no read or update after this time, which counts from the first line
//	blindupdates=true  updates a record without reading it
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/magiconair/properties"
	_ "github.com/pingcap/go-ycsb/db/etcd"
	_ "github.com/pingcap/go-ycsb/db/tikv"
	"github.com/pingcap/go-ycsb/pkg/client"
	"github.com/pingcap/go-ycsb/pkg/measurement"
	_ "github.com/pingcap/go-ycsb/pkg/workload"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
	tikverr "github.com/tikv/client-go/v2/error"
)

type record = map[string][]byte

// checkedDB is a driver whose operations succeed or end the program.
type checkedDB struct {
	ycsb.DB
	isRaw     bool
	isBlind   bool
	conflicts atomic.Int64
}

func check(what string, err error) {
	if err != nil {
		log.Fatalf("%s failed: %v", what, err)
	}
}

// Read also fails for a missing record, which the drivers for TiKV return as an empty one.
func (db *checkedDB) Read(ctx context.Context, table, key string, fields []string) (record, error) {
	values, err := db.DB.Read(ctx, table, key, fields)
	check("a read", err)
	if len(values) == 0 {
		log.Fatalf("a read failed: the record %s is missing", key)
	}
	return values, nil
}

// Scan ignores one error of the driver for etcd. After a successful request, that driver expects
// the limit to equal the number of all keys up to the end of the key space.
func (db *checkedDB) Scan(ctx context.Context, table, key string, limit int, fields []string) ([]record, error) {
	records, err := db.DB.Scan(ctx, table, key, limit, fields)
	if err != nil && !strings.HasPrefix(err.Error(), "unexpected number of result") {
		check("a scan", err)
	}
	return records, nil
}

func (db *checkedDB) Insert(ctx context.Context, table, key string, values record) error {
	check("an insert", db.DB.Insert(ctx, table, key, values))
	return nil
}

// hasLostConflict is also true if a transaction was so slow that another has rolled back its lock.
func hasLostConflict(err error) bool {
	var rolledBack *tikverr.ErrRetryable
	return tikverr.IsErrWriteConflict(err) || errors.As(err, &rolledBack)
}

// Update repeats a transaction that has lost a conflict, as an application does. A blind update may
// also be repeated if its outcome is unknown.
func (db *checkedDB) Update(ctx context.Context, table, key string, values record) error {
	update := db.DB.Update
	if db.isBlind {
		update = db.DB.Insert
	} else if db.isRaw {
		// The raw driver sends the same two requests, but reports success if the first fails.
		merged, _ := db.Read(ctx, table, key, nil)
		for field, value := range values {
			merged[field] = value
		}
		return db.Insert(ctx, table, key, merged)
	}
	err := update(ctx, table, key, values)
	for err != nil {
		if hasLostConflict(err) {
			db.conflicts.Add(1)
		} else if db.isBlind && tikverr.IsErrorUndetermined(err) {
			fmt.Println("an update with an unknown outcome is repeated")
		} else {
			break
		}
		err = update(ctx, table, key, values)
	}
	check("an update", err)
	return nil
}

// uninterrupted is a workload whose running operations complete after the time limit.
type uninterrupted struct{ ycsb.Workload }

func (workload uninterrupted) DoTransaction(ctx context.Context, db ycsb.DB) error {
	return workload.Workload.DoTransaction(context.WithoutCancel(ctx), db)
}

// warmUp does the reads of the property warmupreads, which are not in the summary.
func warmUp(ctx context.Context, measured *properties.Properties, db ycsb.DB) {
	reads, isWanted := measured.Get("warmupreads")
	if !isWanted {
		return
	}
	settings := properties.LoadMap(map[string]string{
		"recordcount":         reads,
		"operationcount":      reads,
		"threadcount":         measured.GetString("threadcount", "1"),
		"requestdistribution": "sequential",
		"readproportion":      "1",
		"updateproportion":    "0",
	})
	workload, err := ycsb.GetWorkloadCreator("core").Create(settings)
	check("creating the warm-up", err)
	client.NewClient(settings, workload, db).Run(ctx)
}

func main() {
	settings, err := properties.LoadString(strings.Join(os.Args[1:], "\n"))
	check("reading the properties", err)
	creator := ycsb.GetDBCreator(settings.GetString("db", ""))
	if creator == nil {
		log.Fatal("the arguments must include db=tikv or db=etcd")
	}
	measurement.InitMeasure(settings)
	workload, err := ycsb.GetWorkloadCreator("core").Create(settings)
	check("creating the workload", err)
	driver, err := creator.Create(settings)
	check("connecting", err)
	db := &checkedDB{DB: driver, isRaw: settings.GetString("tikv.type", "") == "raw"}
	db.isBlind = settings.GetBool("blindupdates", false)

	// The drivers open their connections at the first request.
	ctx := context.Background()
	db.Scan(ctx, "usertable", "", 1, nil)
	warmUp(ctx, settings, db)
	unmeasured := time.Duration(settings.GetInt("warmuptime", 0)) * time.Second
	if seconds := settings.GetInt("seconds", 0); seconds > 0 {
		limited, cancel := context.WithTimeout(ctx, unmeasured+time.Duration(seconds)*time.Second)
		defer cancel()
		ctx = limited
		workload = uninterrupted{workload}
	}
	announceStart := func() {
		db.conflicts.Store(0)
		fmt.Println("connected")
	}
	if unmeasured > 0 {
		time.AfterFunc(unmeasured, announceStart)
	} else {
		announceStart()
	}
	started := time.Now().Add(unmeasured)
	client.NewClient(settings, workload, client.DbWrapper{DB: db}).Run(ctx)
	fmt.Printf("finished in %.6f s with %d conflicts\n", time.Since(started).Seconds(), db.conflicts.Load())
	measurement.Summary()
}
