package etcd

import (
	"math"
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"
)

const registers = 4

// register is the state of a key. It is zero if the key does not exist.
type register struct {
	// value is the number of the write, which is unique in a history.
	value                      int64
	created, modified, version int64
}

type state struct {
	revision  int64
	registers [registers]register
	// ended is set after the last operation whose outcome is known.
	ended bool
}

type opKind int

const (
	opGet opKind = iota
	opList
	opPut
	opCompareAndPut
	opDelete
	opEnd
)

type input struct {
	kind  opKind
	key   int
	value int64
	// modified is the revision that opCompareAndPut requires of the key.
	modified int64
}

type output struct {
	revision int64
	wrote    bool
	// seen has the keys that were read, or the value that was replaced.
	seen [registers]register
}

// unknown is the output of a write that has failed. It has the revisions at which the write may have taken effect,
// which keeps the search small.
type unknown []int64

func (s state) apply(in input) (state, output) {
	var out output
	old := s.registers[in.key]
	out.seen[in.key] = old
	switch {
	case in.kind == opList:
		out.seen = s.registers
	case in.kind == opPut, in.kind == opCompareAndPut && old.modified == in.modified:
		s.revision, out.wrote = s.revision+1, true
		if old.version == 0 {
			old.created = s.revision
		}
		s.registers[in.key] = register{in.value, old.created, s.revision, old.version + 1}
	case in.kind == opDelete && old.version > 0:
		s.revision, out.wrote = s.revision+1, true
		s.registers[in.key] = register{}
	}
	out.revision = s.revision
	return s, out
}

// linearize checks a history that starts at a revision without any register. A write with an unknown outcome never
// returns: it takes effect at any time after its call, or is ordered after the end and has none.
func linearize(revision int64, history []porcupine.Operation) porcupine.CheckResult {
	var end int64
	history = slices.Clone(history)
	for i, op := range history {
		end = max(end, op.Return+1)
		if _, isUnknown := op.Output.(unknown); isUnknown {
			history[i].Return = math.MaxInt64
		}
	}
	history = append(history, porcupine.Operation{Input: input{kind: opEnd}, Call: end, Return: end})
	model := porcupine.Model{
		Init: func() any { return state{revision: revision} },
		Step: func(before, in, out any) (bool, any) {
			s := before.(state)
			if s.ended || in.(input).kind == opEnd {
				return true, state{ended: true}
			}
			after, want := s.apply(in.(input))
			if revisions, isUnknown := out.(unknown); isUnknown {
				return want.wrote && slices.Contains(revisions, after.revision), after
			}
			return out == want, after
		},
	}
	return porcupine.CheckOperationsTimeout(model, history, patience)
}

func TestModelRejectsWrongHistories(t *testing.T) {
	type ops = []porcupine.Operation
	at := func(call, end int64, in input, out any) porcupine.Operation {
		return porcupine.Operation{Input: in, Output: out, Call: call, Return: end}
	}
	saw := func(revision int64, r register) output {
		return output{revision: revision, seen: [registers]register{r}}
	}
	put, get, written := input{kind: opPut, value: 7}, input{kind: opGet}, register{7, 2, 2, 1}
	create, other := input{kind: opCompareAndPut, value: 8}, input{kind: opPut, key: 1, value: 9}
	first := output{revision: 2, wrote: true}
	for name, history := range map[string]ops{
		"a read after a write":      {at(0, 1, put, first), at(2, 3, get, saw(2, written))},
		"an old read during a put":  {at(0, 3, put, first), at(1, 2, get, saw(1, register{}))},
		"an unknown write, late":    {at(0, 1, put, unknown{2}), at(2, 3, get, saw(1, register{})), at(4, 5, get, saw(2, written))},
		"an unknown write, dropped": {at(0, 1, put, unknown{2}), at(2, 3, other, first)},
	} {
		expect(t, name, linearize(1, history), porcupine.Ok)
	}
	for name, history := range map[string]ops{
		"a stale read":              {at(0, 1, put, first), at(2, 3, get, saw(1, register{}))},
		"a wrong version":           {at(0, 1, put, first), at(2, 3, get, saw(2, register{7, 2, 2, 2}))},
		"a revision given twice":    {at(0, 3, put, first), at(1, 2, other, first)},
		"a skipped revision":        {at(0, 1, put, output{revision: 3, wrote: true})},
		"an ignored comparison":     {at(0, 1, put, first), at(2, 3, create, output{3, true, [registers]register{written}})},
		"an unknown write, early":   {at(0, 1, get, saw(2, written)), at(2, 3, put, unknown{2})},
		"an unknown write, twice":   {at(0, 1, put, unknown{2, 3}), at(2, 3, get, saw(3, register{7, 2, 3, 2}))},
		"an unknown write, revoked": {at(0, 1, put, unknown{2}), at(2, 3, get, saw(2, written)), at(4, 5, get, saw(1, register{}))},
	} {
		expect(t, name, linearize(1, history), porcupine.Illegal)
	}
}
