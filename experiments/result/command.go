package result

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"
)

// ParseFlags adds the flag -o to the flags of an experiment and parses args. It then calls
// check, which returns all problems with the experiment's own flags. asJSON reports whether
// the result is to be printed as JSON.
//
// The error is a *UsageError, or flag.ErrHelp if help was requested and printed.
func ParseFlags(fs *flag.FlagSet, args []string, check func() error) (asJSON bool, err error) {
	format := fs.String("o", "table", "`format` of the result: table or json")
	if err := fs.Parse(args); err != nil {
		if errors.Is(err, flag.ErrHelp) {
			return false, err
		}
		return false, &UsageError{Err: err}
	}
	errs := []error{check()}
	if *format != "table" && *format != "json" {
		errs = append(errs, fmt.Errorf("-o %s: want table or json", *format))
	}
	if fs.NArg() > 0 {
		errs = append(errs, fmt.Errorf("unexpected argument %q", fs.Arg(0)))
	}
	if err := errors.Join(errs...); err != nil {
		return false, &UsageError{Err: err}
	}
	return *format == "json", nil
}

// Need checks that the process is root, that programs are installed, and that files, which
// "make guests" builds, exist. It returns an error of type Missing that lists what is missing.
func Need(programs []string, files ...string) error {
	var m Missing
	if os.Geteuid() != 0 {
		m = append(m, "root (network namespaces)")
	}
	for _, p := range programs {
		if _, err := exec.LookPath(p); err != nil {
			m = append(m, p)
		}
	}
	for _, f := range files {
		if _, err := os.Stat(f); err != nil {
			m = append(m, fmt.Sprintf("%s (make guests)", f))
		}
	}
	if m == nil {
		return nil
	}
	return m
}

// Notes returns a function that writes a progress message to w, preceded by the time since the
// call of Notes.
func Notes(w io.Writer) func(format string, args ...any) {
	begun := time.Now()
	return func(format string, args ...any) {
		fmt.Fprintf(w, "[%6.1fs] %s\n", time.Since(begun).Seconds(), fmt.Sprintf(format, args...))
	}
}

// New returns a document without rows for an experiment on this machine, at the commit of the
// working directory.
func New[R any](ctx context.Context, name string) (d Document[R], err error) {
	d.begun = time.Now()
	d.Experiment, d.Date = name, d.begun.UTC().Format(time.DateOnly)
	if d.steal, err = ReadSteal(); err != nil {
		return d, err
	}
	if d.Machine, err = Here(ctx); err == nil {
		d.Commit, err = Commit(ctx, ".")
	}
	return d, err
}

// Print writes the document to w as JSON or as a table, with the steal time since New.
func (d Document[R]) Print(w io.Writer, asJSON bool, columns []Column[R]) error {
	if steal, err := ReadSteal(); err == nil && !d.begun.IsZero() { // an error is no reason to lose the result
		d.Machine.StealPercent = round(100 * steal.Since(d.steal).Seconds() / time.Since(d.begun).Seconds())
	}
	if asJSON {
		return d.Encode(w)
	}
	return d.WriteTable(w, columns)
}

// Draw writes panels to an SVG file.
func Draw(path string, panels ...Panel) (err error) {
	f, err := os.Create(path)
	if err != nil {
		return fmt.Errorf("draw result: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return WriteSVG(f, panels...)
}
