// The JSON of the suite's requests and answers.

package main

import (
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"flotilla.invalid/flotilla"
)

type object = map[string]any

// A hexText is bytes that JSON has in hex.
type hexText string

func (h hexText) MarshalText() ([]byte, error) {
	return hex.AppendEncode(nil, []byte(h)), nil
}

func (h *hexText) UnmarshalText(text []byte) error {
	decoded, err := hex.AppendDecode(nil, text)
	*h = hexText(decoded)
	return err
}

// A request is an operation, or a step of a transaction.
type request struct {
	Op        string              `json:"op"`
	Key       hexText             `json:"key"`
	Keys      []hexText           `json:"keys"`
	Value     hexText             `json:"value"`
	IfVersion *uint64             `json:"if_version,string"`
	Amount    int64               `json:"amount"`
	Range     map[string]*hexText `json:"range"`
	Reverse   bool                `json:"reverse"`
	Limit     *int                `json:"limit"`
	KeysOnly  bool                `json:"keys_only"`
	At        string              `json:"at"`
	Steps     []request           `json:"steps"`
	From      hexText             `json:"from"`
	To        hexText             `json:"to"`
	After     string              `json:"after"`
	Until     uint64              `json:"until,string"`
}

func (r request) keys() (keys []string) {
	for _, key := range r.Keys {
		keys = append(keys, string(key))
	}
	return keys
}

// keyRange passes a bound that is null as the empty string, like a variable that was never set.
func (r request) keyRange() flotilla.Range {
	switch strings.Join(slices.Sorted(maps.Keys(r.Range)), " ") {
	case "key":
		return flotilla.Key(r.bound("key"))
	case "prefix":
		if prefix := r.Range["prefix"]; prefix != nil && *prefix == "" {
			return flotilla.All()
		}
		return flotilla.Prefix(r.bound("prefix"))
	case "start":
		return flotilla.From(r.bound("start"))
	case "end":
		return flotilla.Before(r.bound("end"))
	case "end start":
		return flotilla.Between(r.bound("start"), r.bound("end"))
	}
	return flotilla.Range{}
}

func (r request) bound(name string) string {
	if r.Range[name] == nil {
		return ""
	}
	return string(*r.Range[name])
}

func (r request) scanOptions() (options []flotilla.ScanOption) {
	if r.Reverse {
		options = append(options, flotilla.Reverse())
	}
	if r.KeysOnly {
		options = append(options, flotilla.KeysOnly())
	}
	if r.Limit != nil {
		options = append(options, flotilla.Limit(*r.Limit))
	}
	return options
}

// pair returns the key and the value, which is the form of a row within a transaction.
func pair(row flotilla.Row) []any {
	if row.Value == nil {
		return []any{hexText(row.Key), nil}
	}
	return []any{hexText(row.Key), hexText(row.Value)}
}

func withVersion(row flotilla.Row) []any {
	return append(pair(row), strconv.FormatUint(row.Version, 10))
}

func committed(commit flotilla.Commit, err error) (object, error) {
	return object{"version": strconv.FormatUint(commit.Version, 10), "at": commit.At}, err
}

var errOwn = errors.New("the program's own error")

var errorNames = map[string]error{
	"Conflict":        flotilla.ErrConflict,
	"ConditionFailed": flotilla.ErrConditionFailed,
	"TooOld":          flotilla.ErrTooOld,
	"Refused":         flotilla.ErrRefused,
	"Unavailable":     flotilla.ErrUnavailable,
	"UnknownOutcome":  flotilla.ErrUnknownOutcome,
}

// failed panics at an error that the client should never return.
func failed(err error) object {
	if err == errOwn {
		return object{"error": "Own"}
	}
	failure, _ := errors.AsType[*flotilla.Error](err)
	for name, kind := range errorNames {
		if errors.Is(err, kind) {
			answer := object{"error": name, "key": nil, "message": failure.Message}
			if failure.Key != "" {
				answer["key"] = hexText(failure.Key)
			}
			return answer
		}
	}
	panic(err)
}
