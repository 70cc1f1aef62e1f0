// Ranges of keys.

package flotilla

import "flotilla.invalid/flotilla/internal/keyspb"

// A Range is a set of adjacent keys. The zero Range is refused, so that an omission cannot delete all keys.
type Range struct {
	// The end is exclusive. If it is empty, there is none.
	start, end string
	isSet      bool
}

// Between returns the keys from start up to but without end. An empty bound leaves that side open.
func Between(start, end string) Range {
	return Range{start, end, true}
}

// Prefix returns the keys that begin with the prefix. The empty prefix means all keys.
func Prefix(prefix string) Range {
	for last := len(prefix) - 1; last >= 0; last-- {
		if prefix[last] != 0xff {
			return Between(prefix, prefix[:last]+string([]byte{prefix[last] + 1}))
		}
	}
	return Between(prefix, "")
}

// Key returns the range of one key.
func Key(key string) Range {
	return Between(key, successor(key))
}

func successor(key string) string {
	return key + "\x00"
}

func (r Range) contains(key string) bool {
	return r.isSet && r.start <= key && (r.end == "" || key < r.end)
}

func (r Range) message() *keyspb.Range {
	message := &keyspb.Range{}
	if r.isSet {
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
