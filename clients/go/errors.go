// The errors of calls, by what the caller should do next.

package flotilla

import "errors"

// The kinds of [Error], for [errors.Is].
var (
	// ErrConflict means that others kept changing what a transaction had read, until the timeout. Nothing was written.
	ErrConflict = errors.New("flotilla: conflict")
	// ErrConditionFailed means that a key has another version than was required. Nothing was written.
	ErrConditionFailed = errors.New("flotilla: condition failed")
	// ErrTooOld means that a snapshot can no longer be read. Read anew.
	ErrTooOld = errors.New("flotilla: snapshot too old")
	// ErrRefused means that the request is invalid or not permitted. Repeating it does not help.
	ErrRefused = errors.New("flotilla: refused")
	// ErrUnavailable means that no node served the call in time. Nothing was written.
	ErrUnavailable = errors.New("flotilla: unavailable")
	// ErrUnknownOutcome means that a commit was sent, and may have taken effect or may still do so.
	ErrUnknownOutcome = errors.New("flotilla: unknown outcome")
)

// An Error is the failure of a call.
type Error struct {
	// Kind is one of the package's Err variables.
	Kind error
	// Key has the first 2 KiB of the key of a conflict or of a failed condition.
	Key string
	// Message is that of the server, or of the connection.
	Message string
	// The error of the caller's context, if that has ended the call.
	cause error
}

func refused(message string) error {
	return &Error{Kind: ErrRefused, Message: message}
}

func (e *Error) Error() string {
	return e.Kind.Error() + ": " + e.Message
}

// Is reports whether the error is of this kind.
func (e *Error) Is(kind error) bool {
	return kind == e.Kind
}

// Unwrap returns the error of the caller's context, if that has ended the call.
func (e *Error) Unwrap() error {
	return e.cause
}
