package fault

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
)

// Classified is an error that states its class, by the name that Class.String returns. Error
// implements it, and so do errors of libraries that must not import this package.
type Classified interface {
	error
	FaultClass() string
}

// Error is an error with a class. Create one with New or Wrap.
type Error struct {
	class Class
	err   error
}

// Error returns the message alone; the class is not part of it.
func (e *Error) Error() string { return e.err.Error() }

// Unwrap returns the error that was classified.
func (e *Error) Unwrap() error { return e.err }

// Class returns the class.
func (e *Error) Class() Class { return e.class }

// FaultClass implements Classified.
func (e *Error) FaultClass() string { return e.class.String() }

// New returns an error of the class. It formats the message like fmt.Errorf,
// including %w. The message names the operation, its object and the reason:
//
//	fault.New(fault.Stale, "cut round %s: fence %d, have seen %d", id, got, seen)
func New(class Class, op string, args ...any) error {
	return &Error{class: class, err: fmt.Errorf(op, args...)}
}

// Wrap returns err with the given class, which replaces any class that err has. If
// op is not empty, Wrap formats it with args and puts it in front of the message.
// It returns nil if err is nil.
func Wrap(class Class, err error, op string, args ...any) error {
	if err == nil {
		return nil
	}
	if op == "" {
		return &Error{class: class, err: err}
	}
	return &Error{class: class, err: fmt.Errorf("%s: %w", fmt.Sprintf(op, args...), err)}
}

// ClassOf returns the class of the outermost Classified error in the tree of err, or of the
// first one in an errors.Join. It returns None for nil. If no error in the tree is Classified,
// ClassOf recognises a cancelled or expired context and a file system that is full or read-only.
// Any other error is Internal.
func ClassOf(err error) Class {
	var classified Classified
	switch {
	case err == nil:
		return None
	case errors.As(err, &classified):
		class, err := ParseClass(classified.FaultClass())
		if err != nil {
			return Internal
		}
		return class
	case errors.Is(err, context.Canceled):
		return Aborted
	case errors.Is(err, context.DeadlineExceeded):
		return Deadline
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return NoSpace
	case slices.ContainsFunc(outages, func(outage error) bool { return errors.Is(err, outage) }):
		return Unavailable
	default:
		return Internal
	}
}

// outages are the errors of a file system that has lost its server, has evicted this client, or has become read-only.
var outages = []error{
	syscall.EROFS, syscall.ESHUTDOWN, syscall.ESTALE, syscall.ENOTCONN, syscall.EHOSTDOWN, syscall.ECONNABORTED,
}
