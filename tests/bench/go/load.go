// How a load is measured: callers repeat an operation, and each waits for its answer before it begins the next.

package main

import (
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// The warm-up takes this part of the counted time.
	warmUpDivisor = 4
	// Idle servers rest for this multiple of a load's time, and are then measured for as long.
	idleFactor = 5
)

// A load makes a row. Its name is OPERATION-CALLERS/VARIANT.
type load struct {
	operation   string
	callers     int
	variant     string
	prepare     func(r *loadRun) workload
	connections connections
	isHeadline  bool
}

// A workload has its data in place.
type workload struct {
	operate func(db store, caller int)
	// verify runs after the last operation has ended.
	verify func()
}

// These are the ways in which callers share clients of etcd's API and of the API for keys. TiKV's clients choose the
// servers by themselves, and all callers share one.
type connections int

const (
	// The operations go to all servers in turn, with one connection to each. etcd's client does that by itself.
	// Flotilla's stays with one node, so the operations take turns at one client for each node.
	allServers connections = iota
	// All callers share one client that has all endpoints.
	oneClient
	// Each caller has a client with one endpoint, as separate programs do.
	ownClients
)

// A loadRun is one load on one side, with the clients of its callers.
type loadRun struct {
	*side
	load
	api     string
	clients []store
}

func loadRows(api string, loads []load) []row {
	return mapped(loads, func(l load) row {
		name := fmt.Sprintf("load/%s/%s-%d", api, l.operation, l.callers)
		if l.variant != "" {
			name += "/" + l.variant
		}
		return row{name: name, isHeadline: l.isHeadline, load: func(s *side) figures {
			r := &loadRun{side: s, load: l, api: api}
			r.connect()
			defer r.disconnect()
			return r.measure()
		}}
	})
}

func (r *loadRun) connect() {
	isEtcd := r.api == etcdAPI || !r.IsFlotilla
	open := func(endpoints ...string) store {
		if isEtcd {
			return etcdStore{r.connectEtcd(program, endpoints...)}
		}
		return r.connectKeys(endpoints...)
	}
	switch {
	case !isEtcd && r.api == rawAPI:
		r.clients = []store{r.connectRaw()}
	case !isEtcd && r.api == txnAPI:
		r.clients = []store{r.connectTxn(program)}
	case r.connections == ownClients:
		for caller := range r.callers {
			r.clients = append(r.clients, open(r.Endpoints[caller%len(r.Endpoints)]))
		}
	case r.connections == oneClient || isEtcd:
		r.clients = []store{open(r.Endpoints...)}
	default:
		r.clients = mapped(r.Endpoints, func(endpoint string) store { return open(endpoint) })
	}
	// The handshakes must not fall into the counted time.
	for _, db := range r.clients {
		db.get([]string{"other"})
	}
}

func (r *loadRun) disconnect() {
	for _, db := range r.clients {
		check(db.Close())
	}
}

// clientOf returns the client for a caller's operation with this number.
func (r *loadRun) clientOf(caller, number int) store {
	if r.connections == ownClients {
		return r.clients[caller]
	}
	return r.clients[(caller+number)%len(r.clients)]
}

// measure counts the operations that end within the counted time. That time lasts until there is at least one.
func (r *loadRun) measure() figures {
	work := r.prepare(r)
	settle()
	syncsBefore := r.logSyncs()

	var isCounting, hasEnded atomic.Bool
	var allOperations atomic.Int64
	var group sync.WaitGroup
	latencies := make([][]time.Duration, r.callers)
	firstCounted := make(chan struct{})
	noteCounted := sync.OnceFunc(func() { close(firstCounted) })
	for caller := range r.callers {
		group.Go(func() {
			number := 0
			for ; !hasEnded.Load(); number++ {
				began := time.Now()
				work.operate(r.clientOf(caller, number), caller)
				if isCounting.Load() {
					latencies[caller] = append(latencies[caller], time.Since(began))
					noteCounted()
				}
			}
			allOperations.Add(int64(number))
		})
	}
	time.Sleep(budget() / warmUpDivisor)
	used := r.usageDuring(func() {
		isCounting.Store(true)
		time.Sleep(budget())
		<-firstCounted
		isCounting.Store(false)
	})
	hasEnded.Store(true)
	group.Wait()

	// Reading the metrics takes time, so the syncs are those of the whole load, with its warm-up.
	syncs := r.logSyncs() - syncsBefore
	work.verify()
	counted := slices.Concat(latencies...)
	operations := float64(len(counted))
	return figures{
		"rate":       operations / used.seconds,
		"latency":    medianSeconds(counted),
		"server_cpu": used.serverSeconds / operations,
		"client_cpu": used.clientSeconds / operations,
		"syncs":      syncs / float64(allOperations.Load()),
	}
}

// The usage is a length of time, and the processor time within it.
type usage struct{ seconds, serverSeconds, clientSeconds float64 }

func (s *side) usageDuring(wait func()) usage {
	began, servers, client := time.Now(), cpuSecondsOf(s.Pids...), cpuSecondsOf(os.Getpid())
	wait()
	return usage{time.Since(began).Seconds(), cpuSecondsOf(s.Pids...) - servers, cpuSecondsOf(os.Getpid()) - client}
}

// idles measures servers that have no data and get no calls.
func idles(s *side) figures {
	rest := func() { time.Sleep(idleFactor * budget()) }
	rest()
	used := s.usageDuring(rest)
	return figures{"idle_cpu": used.serverSeconds / used.seconds}
}
