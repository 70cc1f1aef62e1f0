// How a row is measured. The sides take turns at its trials, and the median time of each side counts.

package main

import (
	"fmt"
	"hash/crc32"
	"log"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

const (
	turns = 3
	// Headline rows get this multiple of the time of the others.
	headlineFactor = 10
	// A system takes no further turn after this multiple of its time.
	overrunFactor = 5
	settleTimeMax = 3 * time.Second
	// A row hangs if it takes this long, plus the time that the settings ask for.
	rowTimeMax = 10 * time.Minute
)

// A side is a cluster with the state of its trials.
type side struct {
	*cluster
	// The client calls all endpoints in turn.
	client *etcd.Client
	// Both sides draw the same numbers in a row.
	random   *rand.Rand
	fixtures map[string]any
	names    int
	// A trial's time runs from began, which aside moves forward.
	began time.Time
	// If a trial sets result, that replaces its time.
	result time.Duration
	// This is the time that all fixtures have taken so far.
	fixtureTime time.Duration
}

func newSide(c *cluster) *side {
	return &side{cluster: c, client: c.connectEtcd(program, c.Endpoints...), fixtures: map[string]any{}}
}

// measure returns the figures of each side. The side that begins changes with the seed.
func measure(r row, sides []*side) []figures {
	watchdog := time.AfterFunc(rowTimeMax+100*budget(), func() { log.Fatal("the row did not end") })
	defer watchdog.Stop()
	if r.load == nil {
		return timeTrials(r, sides)
	}
	measured := make([]figures, len(sides))
	for step := range sides {
		which := takeTurn(r, sides, step)
		measured[which] = r.load(sides[which])
	}
	return measured
}

// budget returns the time that the settings give to each row and side.
func budget() time.Duration {
	return time.Duration(settings.Seconds * float64(time.Second))
}

// takeTurn returns the index of the side that runs in this step, and lets errors name it.
func takeTurn(r row, sides []*side, step int) int {
	which := (step + int(settings.Seed)) % len(sides)
	log.SetPrefix(fmt.Sprintf("%s, on %s: ", r.name, []string{"Flotilla", "its reference"}[which]))
	return which
}

func timeTrials(r row, sides []*side) []figures {
	allowed := budget()
	if r.target != 0 {
		allowed *= headlineFactor
	}
	for _, s := range sides {
		s.random = rand.New(rand.NewPCG(settings.Seed, uint64(crc32.ChecksumIEEE([]byte(r.name)))))
	}
	samples, spent := make([][]time.Duration, len(sides)), make([]time.Duration, len(sides))
	for step := range len(sides) * turns {
		which, run := takeTurn(r, sides, step), r.run
		if r.floor != nil && !sides[which].IsFlotilla {
			run = r.floor.run
		}
		isOver := func() bool { return len(samples[which]) > 0 && (r.isSingle || spent[which] > overrunFactor*allowed) }
		for end := spent[which] + allowed/turns; spent[which] <= end && !isOver(); {
			counted, whole := sides[which].time(run)
			samples[which], spent[which] = append(samples[which], counted), spent[which]+whole
		}
	}
	return mapped(samples, func(times []time.Duration) figures { return figures{"time": medianSeconds(times)} })
}

func medianSeconds(times []time.Duration) float64 {
	slices.Sort(times)
	return (times[(len(times)-1)/2] + times[len(times)/2]).Seconds() / 2
}

// time runs a trial. The whole time includes what it does aside, but not its fixtures.
func (s *side) time(run trial) (counted, whole time.Duration) {
	began, fixturesBefore := time.Now(), s.fixtureTime
	s.began, s.result = began, 0
	run(s)
	if counted = time.Since(s.began); s.result != 0 {
		counted = s.result
	}
	return counted, time.Since(began) - (s.fixtureTime - fixturesBefore)
}

// aside leaves preparations and checks out of a trial's time.
func (s *side) aside(work func()) {
	counted := time.Since(s.began)
	work()
	s.began = time.Now().Add(-counted)
}

// fixture builds what trials share, at its first use on this side. It then lets the servers finish their work.
func (s *side) fixture[T any](name string, build func() T) T {
	if _, exists := s.fixtures[name]; !exists {
		s.aside(func() {
			began, before := time.Now(), s.fixtureTime
			s.fixtures[name] = build()
			settle()
			s.fixtureTime = before + time.Since(began)
		})
	}
	return s.fixtures[name].(T)
}

// once is a fixture without a result.
func (s *side) once(name string, work func()) {
	s.fixture(name, func() bool { work(); return true })
}

// newName returns a key or a name that no trial has used.
func (s *side) newName() string {
	s.names++
	return fmt.Sprintf("new/%08d/", s.names)
}

// settle waits until all servers together use at most a fifth of a processor.
func settle() {
	const interval = 100 * time.Millisecond
	cpuSeconds := func() (sum float64) {
		for _, c := range settings.Clusters {
			sum += cpuSecondsOf(c.Pids...)
		}
		return sum
	}
	for began := time.Now(); time.Since(began) < settleTimeMax; {
		before := cpuSeconds()
		time.Sleep(interval)
		if cpuSeconds()-before <= interval.Seconds()/5 {
			return
		}
	}
}

// inParallel lets so many callers share the numbers below count.
func inParallel(callers, count int, work func(number int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	for range callers {
		group.Go(func() {
			for number := int(next.Add(1)) - 1; number < count; number = int(next.Add(1)) - 1 {
				work(number)
			}
		})
	}
	group.Wait()
}

// undoing returns rows for two calls, of which the second undoes the first. So each fails unless the other has worked.
func undoing[T any](first, second string, do func(s *side) T, undo func(s *side, done T)) []row {
	return []row{
		{name: first, run: func(s *side) {
			done := do(s)
			s.aside(func() { undo(s, done) })
		}},
		{name: second, run: func(s *side) {
			var done T
			s.aside(func() { done = do(s) })
			undo(s, done)
		}},
	}
}
