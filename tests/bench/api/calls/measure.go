// How a row is timed: both systems take turns at its trials, and the median of each counts.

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

	"github.com/prometheus/procfs"
	etcd "go.etcd.io/etcd/client/v3"
)

const (
	turns = 3
	// Headline rows get this multiple of the time of the others.
	headlineFactor = 10
	// A system takes no further turn after this multiple of its time.
	overrunFactor = 5
	settleTimeMax = 3 * time.Second
)

// A side is one of the two systems, with the state of its trials.
type side struct {
	isFlotilla bool
	endpoints  []string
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

func newSide(endpoints []string, isFlotilla bool) *side {
	client := connectEtcd(endpoints...)
	return &side{isFlotilla: isFlotilla, endpoints: endpoints, client: client, fixtures: map[string]any{}}
}

// measure returns the median seconds of a trial on each side.
func measure(r row, ours, theirs *side) (medians [2]float64) {
	sides, trials := [2]*side{ours, theirs}, [2]trial{r.run, r.run}
	if r.floor != nil {
		trials[1] = r.floor.run
	}
	budget := time.Duration(settings.Seconds * float64(time.Second))
	if r.target != 0 {
		budget *= headlineFactor
	}
	for _, s := range sides {
		s.random = rand.New(rand.NewPCG(settings.Seed, uint64(crc32.ChecksumIEEE([]byte(r.name)))))
	}
	var samples [2][]time.Duration
	var spent [2]time.Duration
	for step := range 2 * turns {
		which := (step + int(settings.Seed)) % 2
		log.SetPrefix(fmt.Sprintf("%s, on %s: ", r.name, []string{"Flotilla", "its reference"}[which]))
		isOver := func() bool { return len(samples[which]) > 0 && (r.isSingle || spent[which] > overrunFactor*budget) }
		for end := spent[which] + budget/turns; spent[which] <= end && !isOver(); {
			counted, whole := sides[which].time(trials[which])
			samples[which], spent[which] = append(samples[which], counted), spent[which]+whole
		}
	}
	for which, times := range samples {
		slices.Sort(times)
		medians[which] = (times[(len(times)-1)/2] + times[len(times)/2]).Seconds() / 2
	}
	return medians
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
		for _, pid := range settings.Pids {
			sum += must(must(procfs.NewProc(pid)).Stat()).CPUTime()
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
