// Runs one load of tests/bench/api/run through one client library.
//
//	load flotilla|etcd|client-go ENDPOINTS OPERATION CALLERS SECONDS [one-client]
//
// The counted time follows a warm-up, and lies between the lines "begin" and "end". The last line has the figures in
// JSON. A failed operation or a wrong result ends the program with exit code 1.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json/v2"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// The warm-up takes this share of the counted time.
const warmUpShare = 0.25

var ctx = context.Background()

// The figures describe the counted time.
type figures struct {
	Operations         int     `json:"operations"`
	Seconds            float64 `json:"seconds"`
	MedianMilliseconds float64 `json:"median_milliseconds"`
	ClientCPUSeconds   float64 `json:"client_cpu_seconds"`
}

func main() {
	log.SetFlags(0)
	if len(os.Args) < 6 {
		log.Fatal("usage: load SYSTEM ENDPOINTS OPERATION CALLERS SECONDS [one-client]")
	}
	system := connect(os.Args[1], strings.Split(os.Args[2], ","), slices.Contains(os.Args[6:], "one-client"))
	callers, seconds := must(strconv.Atoi(os.Args[4])), must(strconv.ParseFloat(os.Args[5], 64))
	// With a prefix of its own, a load finds nothing of the earlier ones on its cluster.
	work := prepare(system, os.Args[3], rand.Text()[:8]+"/", callers)
	measured := measure(work.operate, callers, seconds)
	work.verify()
	fmt.Printf("%s\n", must(json.Marshal(measured)))
}

func connect(system string, endpoints []string, isOneClient bool) ledger {
	switch system {
	case "flotilla":
		return connectFlotilla(endpoints, isOneClient)
	case "etcd":
		return connectEtcd(endpoints)
	case "client-go":
		return connectClientGo(endpoints)
	}
	log.Fatalf("%q is not a system of this program", system)
	return nil
}

// measure lets each caller repeat the operation. It counts those that end within the counted time.
func measure(operate func(caller int), callers int, seconds float64) figures {
	var isCounting, hasEnded atomic.Bool
	var group sync.WaitGroup
	latencies := make([][]time.Duration, callers)
	for caller := range callers {
		group.Go(func() {
			for !hasEnded.Load() {
				began := time.Now()
				operate(caller)
				if isCounting.Load() {
					latencies[caller] = append(latencies[caller], time.Since(began))
				}
			}
		})
	}
	duration := seconds * float64(time.Second)
	time.Sleep(time.Duration(warmUpShare * duration))
	fmt.Println("begin")
	began, cpuBefore := time.Now(), cpuTime()
	isCounting.Store(true)
	time.Sleep(time.Duration(duration))
	isCounting.Store(false)
	elapsed, cpu := time.Since(began), cpuTime()-cpuBefore
	fmt.Println("end")
	hasEnded.Store(true)
	group.Wait()

	all := slices.Concat(latencies...)
	if len(all) == 0 {
		log.Fatalf("no operation has ended within %v s: raise --seconds", seconds)
	}
	slices.Sort(all)
	return figures{len(all), elapsed.Seconds(), all[len(all)/2].Seconds() * 1000, cpu.Seconds()}
}

// cpuTime returns the user and system time of this process.
func cpuTime() time.Duration {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](result T, err error) T {
	check(err)
	return result
}
