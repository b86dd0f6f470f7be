package app

import (
	"context"
	"errors"
	"fmt"

	"fermata/protocol/fault"
)

// ExitInterrupted is the exit status after an interrupt: 128 plus the number of
// SIGINT, as in shells. The class of the error determines every other status
// (fault.Class.ExitCode).
const ExitInterrupted = 130

// Status is the error of a command that ends with this exit status, and has said all that there is to say.
type Status int

func (s Status) Error() string { return fmt.Sprintf("exit status %d", int(s)) }

// ExitCode returns the exit status of a program that ends with err.
func ExitCode(err error) int {
	if status, ok := errors.AsType[Status](err); ok {
		return int(status)
	}
	if errors.Is(err, ErrInterrupted) {
		return ExitInterrupted
	}
	return fault.ClassOf(err).ExitCode()
}

// Usage marks err as a mistake in the command line, unless err already has a class.
func Usage(err error) error {
	var classified fault.Classified
	if err == nil || errors.As(err, &classified) {
		return err
	}
	return fault.Wrap(fault.Invalid, err, "")
}

// Usagef returns a mistake in the command line, formatted as by fmt.Errorf.
func Usagef(format string, args ...any) error {
	return fault.New(fault.Invalid, format, args...)
}

// Cause returns ErrInterrupted if err only says that ctx was cancelled and an interrupt
// cancelled it. Otherwise it returns err.
func Cause(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil && errors.Is(context.Cause(ctx), ErrInterrupted) && errors.Is(err, context.Canceled) {
		return ErrInterrupted
	}
	return err
}
