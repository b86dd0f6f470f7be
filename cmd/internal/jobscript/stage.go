package jobscript

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/cmd/internal/access"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const (
	// guestsAtOnce bounds the copies that share the job's connection.
	guestsAtOnce = 8
	reportEvery  = 10 * time.Second
)

// placeOf returns the name that a file of this machine has in the working directory of a guest. A file outside
// HostDir keeps only the last part of its path.
func (j Job) placeOf(name string) string {
	whole := filepath.Clean(j.onHost(name))
	if inside, err := filepath.Rel(j.HostDir, whole); err == nil && filepath.IsLocal(inside) {
		return inside
	}
	return filepath.Base(whole)
}

// inGuest returns the command as the guest runs it, and whether its program is a file of this machine. An absolute
// path outside HostDir is a program of the guest, and so is a name that HostDir does not have.
func (j Job) inGuest() (command []string, copied bool) {
	program := j.Command[0]
	if filepath.IsAbs(program) {
		copied = strings.HasPrefix(filepath.Clean(program), strings.TrimSuffix(j.HostDir, "/")+"/")
	} else {
		info, err := os.Stat(j.onHost(program))
		copied = strings.Contains(program, "/") || err == nil && info.Mode().IsRegular()
	}
	if copied {
		program = "./" + j.placeOf(program)
	}
	return append([]string{program}, j.Command[1:]...), copied
}

func (j Job) inputs() []string {
	if _, copied := j.inGuest(); copied {
		return append([]string{j.Command[0]}, j.In...)
	}
	return j.In
}

// Check finds the mistakes that would otherwise show only after the guests have booted.
func (j Job) Check() error {
	var errs []error
	sources := map[string]string{}
	for _, name := range j.inputs() {
		if _, err := os.Stat(j.onHost(name)); err != nil {
			errs = append(errs, fault.Wrap(fault.NotFound, err, "find the job's input"))
		}
		whole, place := filepath.Clean(j.onHost(name)), j.placeOf(name)
		if other, taken := sources[place]; taken && other != whole {
			errs = append(errs, fault.New(fault.Invalid, "%s and %s would both be %s in the guests", other, whole, place))
		}
		sources[place] = whole
	}
	for _, pattern := range j.Out {
		if !filepath.IsLocal(pattern) {
			errs = append(errs, fault.New(fault.Invalid, "--out %q: want a path inside the working directory", pattern))
		}
	}
	if _, copied := j.inGuest(); copied && hasDOSLines(j.onHost(j.Command[0])) {
		errs = append(errs, fault.WithHint(fault.New(fault.Invalid, "%s has DOS line breaks", j.Command[0]),
			"convert it with dos2unix"))
	}
	return errors.Join(errs...)
}

func hasDOSLines(name string) bool {
	f, err := os.Open(name)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }()              // only read
	head, _ := io.ReadAll(io.LimitReader(f, 256)) // copying reports errors
	line, _, _ := bytes.Cut(head, []byte("\n"))
	return bytes.HasPrefix(line, []byte("#!")) && bytes.HasSuffix(line, []byte("\r"))
}

// stageIn copies the inputs to all guests. The first comes first, because the others may share its directory.
func (r *run) stageIn(ctx context.Context, first Shell) error {
	if err := r.stageInto(ctx, first, r.progress("to guest "+r.Guests[0].Name)); err != nil {
		return fmt.Errorf("guest %s: %w", r.Guests[0].Name, err)
	}
	others, ctx := errgroup.WithContext(ctx)
	others.SetLimit(guestsAtOnce)
	for _, g := range r.Guests[1:] {
		others.Go(func() error {
			shell, err := r.cluster.Login(ctx, g.Name)
			if err != nil {
				return fmt.Errorf("guest %s: %w: %w", g.Name, errNoLogin, err)
			}
			if err := errors.Join(r.stageInto(ctx, shell, r.progress("to guest "+g.Name)), shell.Close()); err != nil {
				return fmt.Errorf("guest %s: %w", g.Name, err)
			}
			return nil
		})
	}
	return others.Wait()
}

func (r *run) stageInto(ctx context.Context, shell Shell, progress func(done, total int64)) error {
	answer, err := ask(ctx, shell, "make the working directory", nil, prepareScript, r.WorkDir)
	if err != nil || answer != "" {
		return err
	}
	for _, name := range r.inputs() {
		from, dir := r.onHost(name), path.Join(r.WorkDir, path.Dir(r.placeOf(name)))
		if r.placeOf(name) == "." {
			from = r.HostDir + "/." // its contents
		}
		if _, err := ask(ctx, shell, "make a directory", nil, `mkdir -p -- "$1"`, dir); err != nil {
			return err
		}
		if _, err := shell.CopyIn(ctx, []string{from}, dir, access.CopyOptions{Progress: progress}); err != nil {
			return fmt.Errorf("copy %s: %w", name, err)
		}
	}
	program := ""
	if command, copied := r.inGuest(); copied {
		program = command[0]
	}
	_, err = ask(ctx, shell, "list the inputs", nil, stagedScript, r.WorkDir, program)
	return err
}

// stageOut copies results from the first guest. If some are missing, it still copies the others.
func (r *run) stageOut(ctx context.Context, first Shell) error {
	names, missing, err := r.results(ctx, first)
	if err != nil {
		return err
	}
	byDir := map[string][]string{}
	for _, name := range names {
		if name = path.Clean(name); !filepath.IsLocal(name) {
			return fault.New(fault.Invalid, "%s is outside the working directory", text.Shown(name))
		}
		byDir[path.Dir(name)] = append(byDir[path.Dir(name)], r.WorkDir+"/"+name)
	}
	files, size := 0, int64(0)
	for _, dir := range slices.Sorted(maps.Keys(byDir)) {
		if err := os.MkdirAll(r.onHost(dir), 0o777); err != nil {
			return err
		}
		copied, err := first.CopyOut(ctx, byDir[dir], r.onHost(dir),
			access.CopyOptions{Progress: r.progress("from guest " + r.Guests[0].Name)})
		if err != nil {
			return err
		}
		files, size = files+copied.Files, size+copied.Bytes
	}
	if files > 0 {
		r.Notice("copied the results to %s (files: %d, bytes: %d)", r.HostDir, files, size)
	}
	if len(missing) > 0 {
		return fault.New(fault.NotFound, "the script has left no %s", strings.Join(missing, ", "))
	}
	return nil
}

// results returns the names to copy back, and the patterns that match nothing.
func (r *run) results(ctx context.Context, first Shell) (names, missing []string, _ error) {
	const what = "list the results"
	for _, pattern := range r.Out {
		matches, err := ask(ctx, first, what, nil, matchScript, r.WorkDir, pattern)
		if err != nil {
			return nil, nil, err
		}
		if names = append(names, split(matches)...); matches == "" {
			missing = append(missing, pattern)
		}
	}
	if len(r.Out) > 0 {
		slices.Sort(names)
		return slices.Compact(names), missing, nil
	}
	entries, entriesErr := ask(ctx, first, what, nil, entriesScript, r.WorkDir)
	changed, changedErr := ask(ctx, first, what, nil, changedScript, r.WorkDir)
	before, now, _ := strings.Cut(entries, "\x00\x00")
	old := map[string]bool{"./" + stagedFile: true}
	for _, name := range split(before) {
		old[name] = true
	}
	names = slices.DeleteFunc(split(now), func(name string) bool { return old[name] })
	// An input is copied back only file by file, so that the user's later changes to the others survive.
	for _, name := range split(changed) {
		if top, _, _ := strings.Cut(strings.TrimPrefix(name, "./"), "/"); old["./"+top] {
			names = append(names, name)
		}
	}
	return names, nil, errors.Join(entriesErr, changedErr)
}

func split(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == 0 })
}

// progress returns a function that reports a long copy now and then.
func (r *run) progress(where string) func(done, total int64) {
	var said time.Time
	return func(done, total int64) {
		if said.IsZero() {
			said = time.Now()
		}
		if time.Since(said) > reportEvery {
			said = time.Now()
			r.Notice("copying %s: %d of %d MiB", where, done>>20, total>>20)
		}
	}
}
