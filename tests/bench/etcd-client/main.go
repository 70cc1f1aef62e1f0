// The client of etcd's API in tests/bench/zones. ENDPOINTS are separated by commas, and each gets a client of its own.
//
//	ENDPOINTS leader            prints the endpoint of the leading member; fails unless all answer
//	ENDPOINTS on-demand CALL    makes the call for each index of an endpoint on stdin, and prints a line after each
//	ENDPOINTS rate CALL         repeats the call on all clients at once, and prints the calls a second
//	ENDPOINT keep-putting       begins puts at a fixed interval, and prints a line for each that succeeds
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	warmUpTime  = time.Second
	countedTime = 3 * time.Second
	putInterval = 50 * time.Millisecond
)

func main() {
	clients := connectAll(strings.Split(os.Args[1], ","))
	switch verb := os.Args[2]; verb {
	case "leader":
		printLeader(clients)
	case "on-demand":
		callOnDemand(prepareAll(clients, os.Args[3]))
	case "rate":
		printRate(prepareAll(clients, os.Args[3]))
	case "keep-putting":
		keepPutting(clients[0])
	default:
		log.Fatalf("%q is not a verb of this program", verb)
	}
}

func connectAll(endpoints []string) (clients []client) {
	for index, endpoint := range endpoints {
		connection := connect(endpoint)
		clients = append(clients, client{
			connection:   connection,
			kv:           pb.NewKVClient(connection),
			key:          fmt.Appendf(nil, "key/%d/%d", os.Getpid(), index),
			nextEndpoint: endpoints[(index+1)%len(endpoints)],
		})
	}
	return clients
}

func prepareAll(clients []client, name string) (prepared []func()) {
	for _, c := range clients {
		prepared = append(prepared, calls[name](c))
	}
	return prepared
}

func printLeader(clients []client) {
	for _, c := range clients {
		status := must(pb.NewMaintenanceClient(c.connection).Status(ctx, &pb.StatusRequest{}))
		if status.Leader == status.Header.MemberId {
			fmt.Println(c.connection.Target())
		}
	}
}

func callOnDemand(prepared []func()) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		index := must(strconv.Atoi(lines.Text()))
		prepared[index]()
		fmt.Println("done")
	}
}

func printRate(prepared []func()) {
	start := time.Now().Add(warmUpTime)
	end := start.Add(countedTime)
	var completed atomic.Int64
	var callers sync.WaitGroup
	for _, call := range prepared {
		callers.Go(func() {
			for time.Now().Before(end) {
				call()
				if now := time.Now(); now.After(start) && now.Before(end) {
					completed.Add(1)
				}
			}
		})
	}
	callers.Wait()
	fmt.Println(float64(completed.Load()) / countedTime.Seconds())
}

// No put waits for an earlier one, so a pause of the output does not depend on a time limit of this program.
func keepPutting(c client) {
	for range time.Tick(putInterval) {
		go func() {
			if err := c.put(); err != nil {
				log.Print(err)
				return
			}
			fmt.Println("written")
		}()
	}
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
