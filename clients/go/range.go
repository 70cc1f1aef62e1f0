// Ranges of keys.

package flotilla

import (
	"cmp"

	"flotilla.invalid/flotilla/internal/keyspb"
)

// A Range is a set of adjacent keys.
//
// A call refuses the zero Range, and a Range that was made from an empty string, with [ErrRefused]. So a variable that
// was never set cannot select all keys. Use [All], [From] or [Before] for a range with an open side.
type Range struct {
	// The end is exclusive. If it is empty, there is none.
	start, end string
	isValid    bool
	// Why a constructor has made an invalid range.
	mistake string
}

// All returns the range of all keys.
func All() Range {
	return span("", "")
}

// Between returns the keys from start up to but without end.
func Between(start, end string) Range {
	if start == "" || end == "" {
		return Range{mistake: "a bound of Between is empty: use From, Before or All for an open side"}
	}
	return span(start, end)
}

// From returns the keys from start to the last one.
func From(start string) Range {
	if start == "" {
		return Range{mistake: "the start of From is empty: use All for all keys"}
	}
	return span(start, "")
}

// Before returns the keys from the first one up to but without end.
func Before(end string) Range {
	if end == "" {
		return Range{mistake: "the end of Before is empty: use All for all keys"}
	}
	return span("", end)
}

// Prefix returns the keys that begin with the prefix.
func Prefix(prefix string) Range {
	if prefix == "" {
		return Range{mistake: "the prefix is empty: use All for all keys"}
	}
	for last := len(prefix) - 1; last >= 0; last-- {
		if prefix[last] != 0xff {
			return span(prefix, prefix[:last]+string([]byte{prefix[last] + 1}))
		}
	}
	return span(prefix, "")
}

// Key returns the range of one key.
func Key(key string) Range {
	if key == "" {
		return Range{mistake: "the key is empty"}
	}
	return span(key, successor(key))
}

// span returns a valid range. An empty bound leaves that side open.
func span(start, end string) Range {
	return Range{start: start, end: end, isValid: true}
}

func successor(key string) string {
	return key + "\x00"
}

func (r Range) check() error {
	if r.isValid {
		return nil
	}
	return refused(cmp.Or(r.mistake, "the range is the zero Range: use All for all keys"))
}

func (r Range) contains(key string) bool {
	return r.isValid && r.start <= key && (r.end == "" || key < r.end)
}

// message has no field for an invalid range, so that a server would refuse it too.
func (r Range) message() *keyspb.Range {
	message := &keyspb.Range{}
	if r.isValid {
		message.Start = []byte(r.start)
	}
	if r.end != "" {
		message.End = []byte(r.end)
	}
	return message
}

func keyMessage(key string) *keyspb.Range {
	return &keyspb.Range{Key: []byte(key)}
}
