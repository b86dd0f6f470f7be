package upspec

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/compose"
	"fermata/coordinator/spec"
	"fermata/internal/yamlwalk"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

// Read reads and checks a specification. allocation is that of a batch job, or nil.
func Read(env *app.Env, file string, allocation func() spec.Allocation) (*spec.Spec, error) {
	in, err := open(env, file)
	if err != nil {
		return nil, err
	}
	if compose.Is(in.text) {
		return nil, app.Usagef("%s is a Compose file, which only fermata up, cluster create and campaigns run", in.shown)
	}
	return in.spec(env, allocation)
}

// input is a file that has been read.
type input struct {
	shown, dir string
	text       []byte
}

func open(env *app.Env, file string) (none input, err error) {
	in, dir := io.NopCloser(env.Stdin), "."
	shown := "standard input"
	if file != "-" {
		shown, dir = file, filepath.Dir(typed.Settled(file))
		in, err = os.Open(file)
		if errors.Is(err, fs.ErrNotExist) {
			return none, fault.Wrap(fault.NotFound, err, "read specification")
		}
		if err != nil {
			return none, fmt.Errorf("read specification: %w", err)
		}
	}
	defer func() { _ = in.Close() }() // only read
	raw, err := io.ReadAll(io.LimitReader(in, spec.MaxBytes+1))
	if err != nil {
		return none, fmt.Errorf("read specification %s: %w", shown, err)
	}
	if dir, err = typed.Abs(dir); err != nil {
		return none, fmt.Errorf("resolve paths of %s: %w", shown, err)
	}
	return input{shown, dir, raw}, nil
}

func (in input) spec(env *app.Env, allocation func() spec.Allocation) (*spec.Spec, error) {
	s, notices, err := spec.Read(in.shown, in.text, spec.Origin{Dir: in.dir, Getenv: env.Getenv, Allocation: allocation})
	if err != nil {
		return nil, listed(env, "read specification "+in.shown, err)
	}
	for _, notice := range notices {
		env.Notice("%s", notice)
	}
	return s, nil
}

// listed turns the problems of a file into an error. If there are several, it
// prints each on its own line as FILE:LINE, which editors understand, and returns their
// number.
func listed(env *app.Env, do string, err error) error {
	count := 0
	if p, is := errors.AsType[*spec.Problems](err); is {
		count = len(p.List) + p.Omitted
	} else if p, is := errors.AsType[*yamlwalk.Problems](err); is {
		count = len(p.List) + p.Omitted
	}
	if count < 2 {
		return app.Usage(err)
	}
	_, _ = fmt.Fprintln(env.Stderr, err) // the error that follows says enough
	return app.Usagef("%s: %d problems", do, count)
}
