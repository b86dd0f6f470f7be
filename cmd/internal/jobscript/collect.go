package jobscript

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/cmd/internal/results"
	"fermata/protocol/fault"
)

// Journals returns the names of the notes that list the results that have arrived.
func (j Job) Journals() []string {
	names := []string{j.journal().Name}
	for _, t := range j.Site.Trees {
		names = append(names, layerJournal(t))
	}
	return names
}

func (j Job) journal() results.Journal { return results.Journal{Name: "results", Dir: j.Notes.Root} }

// hasResultsAmongInputs reports whether results that have arrived may have changed the digest of the inputs.
func (j Job) hasResultsAmongInputs() bool {
	copies := results.Copies(j.journal())
	dir, err := filepath.EvalSymlinks(j.HostDir)
	if err != nil || j.FollowLinks {
		return len(copies) > 0
	}
	return slices.ContainsFunc(slices.Concat(j.In, j.named), func(name string) bool {
		input, err := filepath.EvalSymlinks(j.onHost(name))
		return err == nil && j.placeOf(name) != "." &&
			slices.ContainsFunc(copies, func(copied string) bool { return isWithin(input, filepath.Join(dir, copied)) })
	})
}

// collection describes the working directories, without what only the final copy needs.
func (r *run) collection(first Shell, history string) results.Config {
	cfg := results.Config{
		Login: func(ctx context.Context, guest string) (results.Login, error) {
			if guest == r.Guests[0].Name {
				return borrowed{first}, nil
			}
			return r.cluster.Login(ctx, guest)
		},
		Passes: passes, Out: r.Out, LinkLimit: r.LinkLimit, Replace: r.Replace, HostDir: r.HostDir, Aside: r.Aside,
		Journal: r.journal(), History: history, Inputs: r.ownInputs(), Named: r.namedPlaces(),
		TrueTime: r.clock.TrueTime(time.Now()), Rerun: r.Rerun,
	}
	for _, g := range r.Guests {
		if !slices.Contains(r.SkipGuests, g.Name) {
			cfg.Guests = append(cfg.Guests, r.started.guest(g.Name))
		}
	}
	return cfg
}

// collect copies the results of all guests. It returns no error only if they are all here. See results.Report for
// brought.
func (r *run) collect(ctx context.Context, first Shell, history string) (brought map[string][]string, _ error) {
	baseline, err := ask(ctx, first, "read the list of the job's directory", "", baselineScript, r.started.token)
	if err != nil {
		return nil, err
	}
	// If the cluster goes back to a checkpoint, another guest accepts a login, but has the files of an earlier time.
	var asking sync.Mutex // sshd allows few sessions
	stillEnded := func(ctx context.Context) error {
		asking.Lock()
		defer asking.Unlock()
		if _, err := ask(ctx, first, "ask for the script's end", "", historyScript, history); err != nil {
			return fault.Wrap(fault.Unknown, err, "")
		}
		return nil
	}
	cfg := r.collection(first, history)
	cfg.Baseline = results.ParseBaseline(baseline)
	cfg.Login = func(ctx context.Context, guest string) (results.Login, error) {
		if guest == r.Guests[0].Name {
			return borrowed{first}, nil
		}
		in, err := r.reach(ctx, guest)
		if err != nil {
			return nil, err
		}
		if err = stillEnded(ctx); err != nil {
			_ = in.Close() // it has run nothing
			return nil, err
		}
		r.warnOfMemory(ctx, in, guest)
		// If that fails, so does the next command.
		if full, _ := ask(ctx, in, "look at the disk", "", fullScript, r.started.dir); full != "" {
			r.warnOfFullDisk(ctx, in, guest, r.started.dir)
		}
		return in, nil
	}
	shows := map[string]func(done, total int64){}
	for _, g := range cfg.Guests {
		shows[g.Name] = r.progress("from guest " + g.Name)
	}
	if r.started.token == "" {
		r.adaptToEarlierRelease(ctx, &cfg)
	}
	cfg.Progress = func(guest string, done, total int64) { shows[guest](done, total) }
	report, err := results.Collect(ctx, cfg)
	if err == nil {
		err = stillEnded(ctx)
	}
	if err != nil {
		return nil, err
	}
	return report.Brought, r.report(report, r.HostDir)
}

// adaptToEarlierRelease collects for a job that has listed no files. Results get their names, as they did then. Nobody
// knows what the user has edited meanwhile, so all that they replace is kept.
func (r *run) adaptToEarlierRelease(ctx context.Context, cfg *results.Config) {
	cfg.Baseline, cfg.Inputs = results.NoteHost(ctx, r.HostDir, nil), nil
	login := cfg.Login
	cfg.Login = func(ctx context.Context, guest string) (results.Login, error) {
		in, err := login(ctx, guest)
		if err != nil {
			return nil, err
		}
		if err := results.NoteLate(ctx, in, r.started.guest(guest)); err != nil {
			_ = in.Close() // its call has returned
			return nil, err
		}
		return in, nil
	}
}

func (r *run) report(report results.Report, dir string) error {
	for i, name := range report.Arrived {
		report.Arrived[i] = r.onHost(name)
	}
	// A tree such as the home is far above the place where the user looks.
	outside := func(name string) bool { return !isWithin(r.HostDir, name) }
	if len(report.Arrived) > 0 && len(report.Arrived) >= int(report.Files) && isWithin(dir, r.HostDir) &&
		!slices.ContainsFunc(report.Arrived, outside) {
		dir = r.HostDir
	}
	if report.Files > 0 {
		r.Notice("copied the results to %s (files: %d, bytes: %d)", dir, report.Files, report.Bytes)
	}
	if r.Delivered != nil {
		r.Delivered(report.Arrived)
	}
	for _, line := range report.Notices() {
		r.Notice("%s", line)
	}
	if r.changes != "" && len(report.Left) == 0 { // --fresh would discard what is left
		r.Notice("the status and the results are from before the changes to the %s; %s", r.changes, beginAnew)
	}
	switch {
	case len(report.Left) > 0:
		if i := slices.IndexFunc(report.Left, func(l results.Left) bool { return l.Guest != "" && l.Name == "" }); i >= 0 &&
			r.started.isStaged() {
			r.Notice("if you need no results of guest %s, give --skip-guest=%[1]s", report.Left[i].Guest)
		}
		return report.Left[0]
	case len(report.Missing) > 0:
		return fault.New(fault.NotFound, "the script has left no %s", strings.Join(report.Missing, ", "))
	}
	return nil
}

// reach logs in to a guest other than the first, which may have ended for good while the command ran.
func (r *run) reach(ctx context.Context, guest string) (Shell, error) {
	if in, err := r.cluster.Login(ctx, guest); err == nil {
		return in, nil
	}
	r.Notice("waiting for guest %s, which may have results", guest)
	if err := r.cluster.Await(ctx, []Guest{{Name: guest}}); err != nil {
		return nil, err
	}
	in, err := r.cluster.Login(ctx, guest)
	if err != nil {
		return nil, fmt.Errorf("guest %s: %w: %w", guest, errNoLogin, err)
	}
	return in, nil
}

// borrowed is a login that somebody else closes.
type borrowed struct{ Shell }

func (borrowed) Close() error { return nil }
