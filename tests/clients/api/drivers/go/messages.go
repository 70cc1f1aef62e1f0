// The JSON of the suite's requests and answers.

package main

import (
	"encoding/hex"
	"errors"
	"strconv"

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
	Op        string    `json:"op"`
	Key       hexText   `json:"key"`
	Keys      []hexText `json:"keys"`
	Value     hexText   `json:"value"`
	IfVersion *uint64   `json:"if_version,string"`
	Amount    int64     `json:"amount"`
	Range     struct {
		Prefix *hexText `json:"prefix"`
		Start  hexText  `json:"start"`
		End    hexText  `json:"end"`
	} `json:"range"`
	Reverse  bool      `json:"reverse"`
	Limit    *int      `json:"limit"`
	KeysOnly bool      `json:"keys_only"`
	At       string    `json:"at"`
	Steps    []request `json:"steps"`
	From     hexText   `json:"from"`
	To       hexText   `json:"to"`
	After    string    `json:"after"`
	Until    uint64    `json:"until,string"`
}

func (r request) keys() (keys []string) {
	for _, key := range r.Keys {
		keys = append(keys, string(key))
	}
	return keys
}

func (r request) keyRange() flotilla.Range {
	if r.Range.Prefix != nil {
		return flotilla.Prefix(string(*r.Range.Prefix))
	}
	return flotilla.Between(string(r.Range.Start), string(r.Range.End))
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
