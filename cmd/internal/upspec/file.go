package upspec

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/cmd/internal/app"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

// Read reads and checks a specification. allocation is that of a batch job, or nil.
func Read(env *app.Env, file string, allocation func() spec.Allocation) (_ *spec.Spec, err error) {
	in, dir := io.NopCloser(env.Stdin), "."
	shown := "standard input"
	if file != "-" {
		shown, dir = file, filepath.Dir(typed.Settled(file))
		in, err = os.Open(file)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, fault.Wrap(fault.NotFound, err, "read specification")
		}
		if err != nil {
			return nil, fmt.Errorf("read specification: %w", err)
		}
	}
	defer func() { _ = in.Close() }() // only read
	raw, err := io.ReadAll(io.LimitReader(in, spec.MaxBytes+1))
	if err != nil {
		return nil, fmt.Errorf("read specification %s: %w", shown, err)
	}
	if dir, err = typed.Abs(dir); err != nil {
		return nil, fmt.Errorf("resolve paths of %s: %w", shown, err)
	}
	s, notices, err := spec.Read(shown, raw, spec.Origin{Dir: dir, Getenv: env.Getenv, Allocation: allocation})
	if err != nil {
		return nil, specError(env, shown, err)
	}
	for _, notice := range notices {
		env.Notice("%s", notice)
	}
	return s, nil
}

// specError turns the problems of a specification into an error. If there are several, it
// prints each on its own line as FILE:LINE, which editors understand, and returns their
// number.
func specError(env *app.Env, file string, err error) error {
	var problems *spec.Problems
	if !errors.As(err, &problems) || len(problems.List) < 2 {
		return app.Usage(err)
	}
	_, _ = fmt.Fprintln(env.Stderr, problems.Error()) // the error that follows says enough
	return app.Usagef("read specification %s: %d problems", file, len(problems.List)+problems.Omitted)
}
