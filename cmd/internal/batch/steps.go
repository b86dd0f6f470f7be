package batch

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/batch/order"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/transcript"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// A job's script may run several commands in a row, and begins again from its top after a requeue. So the job keeps a
// list of its steps. No step knows that it is the last, unless it has replaced the script's shell. Otherwise the list
// outlasts the job, and a later job removes it.

const (
	stepsSuffix = ".steps" // of the directory; no key has a dot
	stepsNote   = "steps.json"
	// sweepAfter is how long a list is left alone, which also spares the batch system questions.
	sweepAfter = time.Hour
	// maxAbandoned is the number of attempts in a row whose saved steps the script may fail to come back to.
	maxAbandoned = 3
)

// batchScript is the script that has started this process.
type batchScript struct {
	dir      string // the same for all its steps
	restarts int
	claimed  int    // the restarts according to its variable, which it may have inherited
	process  string // tells it from the script of an earlier job with its ID; empty: unknown
	replaced bool   // by this process, so no step follows
	order    order.Script
	// known returns the IDs of all jobs of the user that may still run. It is nil if that cannot be found out.
	known func(context.Context) ([]string, error)
	// isCurrent reports whether the batch system has not requeued this attempt. Its error ends the command.
	isCurrent func(context.Context) (bool, error)
}

// isOther reports whether a process is known not to be that of this script.
func (s batchScript) isOther(process string) bool {
	return process != "" && s.process != "" && process != s.process
}

// signature is what a step is recognised by, even if the script now skips others.
type signature struct {
	What   string `json:"what"`   // a digest of its directory, command line and input
	Given  string `json:"given"`  // the key that it has asked for
	Output string `json:"output"` // the file of its standard output
	// Details has digests of its variables and its output file. They may change with each attempt, so they only choose
	// among steps with the same What.
	Details map[string]string `json:"details,omitempty"`
}

// mayBecome reports whether a call with another What may be this one with a changed line, as a date makes it.
func (s signature) mayBecome(c signature) bool {
	return s.Given == c.Given && s.Output == c.Output && s.Details[order.Variable] == c.Details[order.Variable]
}

// step is a call of Fermata in a script.
type step struct {
	signature
	Key     string `json:"key"`
	Script  string `json:"script"`   // see batchScript.process
	AddedBy string `json:"added_by"` // the first Script that has come to it
	Attempt int    `json:"attempt"`  // the last in which the script has come to it
	Paused  bool   `json:"paused"`   // in that attempt
	Ended   bool   `json:"ended"`
	Status  int    `json:"status"`
	Input   int64  `json:"input_bytes"` // that it has read from a pipe

	Repeated bool     `json:"repeated,omitempty"` // a later attempt has found it ended
	Varies   []string `json:"varies,omitempty"`   // the Details in which it has differed from its like in one attempt
}

// steps is the list of a job. Only the process that leads the job may use it.
type steps struct {
	batchScript
	notes *jobstate.Dir
	all   []step
	at    int // this process

	delivered [][]byte // the names of its results
}

var errStepPaused = errors.New("an earlier command of this job has not finished, so this one does not begin")

// open reads the list. name is unique among the jobs that may still run.
func (s *steps) open(name string) (err error) {
	if s.notes, err = jobstate.Open(s.dir, name+stepsSuffix); err != nil {
		return err
	}
	if s.all, err = jobstate.Load[[]step](s.notes, stepsNote); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// find returns the step that a call stands for, or -1, and what is known to tell that from steps with the same What.
// The script may skip some of those, but is taken to keep their order.
func (s *steps) find(c signature) (at int, varies []string) {
	from := 0
	for i, e := range s.all {
		if e.What != c.What {
			continue
		}
		if varies = append(varies, e.Varies...); e.Attempt == s.restarts {
			from = i + 1
			for name, digest := range c.Details {
				if e.Details[name] != digest {
					varies = append(varies, name)
				}
			}
		}
		slices.Sort(varies)
		varies = slices.Compact(varies)
	}
	at, fewest := -1, len(varies)+1
	for i := from; i < len(s.all); i++ {
		e := s.all[i]
		if differing := e.distance(c, varies); e.What == c.What && differing < fewest {
			at, fewest = i, differing
		}
	}
	return at, varies
}

// isDue reports whether an earlier attempt has left a step unfinished, and this one has not come to it.
func (s *steps) isDue(e step) bool { return !e.Ended && e.Attempt != s.restarts }

// isOvertaken reports whether a later attempt uses the list, as after Slurm has lost the node of this one. To a first
// attempt that has added nothing, the list is that of an earlier job with its ID.
func (s *steps) isOvertaken() bool {
	return slices.ContainsFunc(s.all, func(e step) bool { return e.Attempt > s.restarts }) &&
		(s.restarts > 0 || s.process != "" && s.all[0].AddedBy == s.process)
}

// isFutile reports whether the latest attempts have each saved a step that no later one has continued.
func (s *steps) isFutile() bool {
	for back := 1; back <= maxAbandoned; back++ {
		if !slices.ContainsFunc(s.all, func(e step) bool { return e.Paused && e.Attempt == s.restarts-back }) {
			return false
		}
	}
	return true
}

// isSpent reports whether the script has requeued the job to have its commands run once more. If it does not show that,
// it is taken to when the job has been requeued again after an attempt that had nothing left to run.
func (s *steps) isSpent() bool {
	if len(s.all) == 0 {
		return false
	}
	last := s.all[len(s.all)-1]
	return (last.Repeated || len(s.all) == s.order.RequeuesAfter && last.Status == 0) &&
		!slices.ContainsFunc(s.all, func(e step) bool { return !e.Ended || e.Attempt == s.restarts })
}

// enter finds the step of this process, or adds one. The first step with a key gets that, and others a key that is
// derived from it and from salt.
func (s *steps) enter(c signature, salt string) (step, error) {
	if slices.ContainsFunc(s.all, func(e step) bool { return e.Attempt == s.restarts && e.Paused }) {
		return step{}, errStepPaused
	}
	due := func(e step) bool { return e.Attempt != s.restarts }
	var varies []string
	s.at, varies = s.find(c)
	if s.at >= 0 {
		if err := s.doubt(c, s.at, varies); err != nil {
			s.all[s.at].Attempt, s.all[s.at].Paused = s.restarts, true // so that no further step begins
			return step{}, errors.Join(err, s.save())
		}
	}
	last := len(s.all) - 1
	if s.at < 0 && last >= 0 && slices.IndexFunc(s.all, due) == last && !s.all[last].Ended && s.all[last].mayBecome(c) {
		s.at = last
	}
	if s.at < 0 && s.isFutile() {
		return step{}, fault.WithHint(
			fault.New(fault.Mismatch, "each attempt of the job has begun another command, and none has been continued"),
			"give the command the same directory and command line in each attempt")
	}
	if s.at < 0 {
		own := c.Given
		for n := 1; slices.ContainsFunc(s.all, func(e step) bool { return e.Key == own }); n++ {
			own = api.JobKey(fmt.Sprintf("%s#%s#%d%s", c.Given, c.What[:6], n, salt))
		}
		s.at, s.all = len(s.all), append(s.all, step{Key: own, AddedBy: s.process})
	}
	e := &s.all[s.at]
	e.signature, e.Script, e.Attempt, e.Paused = c, s.process, s.restarts, false
	if e.Status != 0 && s.at == last { // the job has been requeued to try it again
		e.Ended, e.Status = false, 0
	}
	e.Repeated, e.Varies = e.Ended, varies
	return *e, nil
}

func (s *steps) save() error {
	if s.replaced && len(s.all) == 1 { // the job has no other step
		return nil
	}
	return jobstate.Save(s.notes, stepsNote, s.all)
}

// prefix begins the names of the step's output.
func (s *steps) prefix() string { return fmt.Sprint(s.at+1, ".") }

// keep takes the output of a step that has ended from the notes of its cluster, which the next job may use.
func (s *steps) keep(from *jobstate.Dir, streams []*transcript.Transcript) error {
	for _, t := range streams {
		for _, name := range transcript.Files(t.Name) {
			f, err := from.OpenFile(name, os.O_RDONLY)
			if err == nil {
				err = errors.Join(s.notes.Write(s.prefix()+name, f), f.Close())
			}
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	return nil
}

// sweep removes the lists of jobs that are gone. Their names are prefix and an ID. What fails is left to the next job.
func (s *steps) sweep(ctx context.Context, prefix string) {
	entries, _ := os.ReadDir(s.dir)
	old := map[string]*jobstate.Dir{}
	for _, e := range entries {
		id, ours := strings.CutPrefix(e.Name(), jobstate.Prefix+prefix)
		id, isList := strings.CutSuffix(id, stepsSuffix)
		if !ours || !isList || strings.Trim(id, "0123456789") != "" {
			continue
		}
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > sweepAfter {
			if d, err := jobstate.Open(s.dir, prefix+id+stepsSuffix); err == nil && d.Close() == nil {
				old[id] = d
				_ = os.Chtimes(filepath.Join(s.dir, e.Name()), time.Time{}, time.Now())
			}
		}
	}
	if len(old) == 0 || s.known == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	known, err := s.known(ctx)
	for id, d := range old {
		if err == nil && !slices.Contains(known, id) {
			_, _ = d.Forget(), d.Close()
		}
	}
}

// fileOf returns the path of a descriptor of this process, if it has one.
func fileOf(descriptor string) string {
	name, err := os.Readlink("/proc/self/fd/" + descriptor)
	if err == nil && filepath.IsAbs(name) && !strings.HasSuffix(name, " (deleted)") { // as a here-document is
		return name
	}
	return ""
}

func (r *runner) signature() signature {
	dir, _ := os.Getwd() // the job fails later
	s := &r.script
	what := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q %q %q %q %q %q %q %q",
		dir, r.request.Key, s.specFile, s.container.Image, s.Command, s.In, r.variables(), fileOf("0"), s.binds,
		append(r.apptainer.words(), strings.Fields(s.container.App)...), r.env.Getenv(order.Variable)))
	details := map[string]string{}
	for _, variable := range append(os.Environ(), ">="+fileOf("1")) {
		name, value, _ := strings.Cut(variable, "=")
		details[strings.ToValidUTF8(name, "?")] = fmt.Sprintf("%x", crc32.ChecksumIEEE([]byte(value)))
	}
	return signature{What: fmt.Sprintf("%x", what), Given: r.request.Key, Output: fileOf("1"), Details: details}
}

// listPrefix comes before the ID of a job in the name of its list.
func (r *runner) listPrefix() string {
	if r.request.Origin == "" {
		return ""
	}
	return r.request.Origin + "-"
}

// enterStep gives this process the key of its step.
func (r *runner) enterStep(ctx context.Context) (step, error) {
	s, prefix, salt := r.steps, r.listPrefix(), ""
	if r.key == r.id {
		salt = prefix
	}
	if err := s.open(prefix + r.id); err != nil {
		return step{}, fault.Wrap(fault.ClassOf(err), err, "read the steps of the job")
	}
	if halted, err := s.isHalted(ctx); err != nil {
		return step{}, err
	} else if halted {
		return step{}, fmt.Errorf("%w; if an earlier job has had this ID instead, remove %s", errStepPaused, s.notes.Path(""))
	}
	if s.isOvertaken() {
		return step{}, fault.WithHint(
			fault.New(fault.Denied, "a later attempt has taken over the job, so this command does not begin"),
			"if an earlier job has had this ID instead, remove "+s.notes.Path(""))
	}
	foreign := func(e step) bool { return e.Attempt > 0 || s.isOther(e.Script) }
	inherited := s.restarts == 0 && slices.ContainsFunc(s.all, foreign) // an earlier job has had this ID
	if inherited || s.isSpent() && !s.lacksLast() {
		if s.all = nil; s.notes.Forget() != nil {
			r.env.Notice("cannot remove %s, so a requeue may repeat old output", s.notes.Path(""))
		}
	}
	if len(s.all) == 0 {
		s.sweep(ctx, prefix)
	}
	known := len(s.all)
	e, err := s.enter(r.signature(), salt)
	if err != nil {
		return e, err
	}
	if due := slices.IndexFunc(s.all, s.isDue); due >= 0 && s.at == known {
		r.env.Notice("this command is new, and an earlier one has not finished; if the script has skipped that one, "+
			"its results are missing, and a new job continues it with --key %s", s.all[due].Key)
	}
	if s.isFirstTwin() {
		r.env.Notice("this command is identical to an earlier one, so the job would fail after a requeue; %s", twinHint)
	}
	if e.Key != r.request.Key {
		r.key, r.request.Key = e.Key, e.Key
	}
	if err := s.save(); err != nil {
		r.env.Notice("cannot note the steps of the job, so it must run no other command with this key: %v", err)
	}
	return e, nil
}

// repeatStep stands for a step that an earlier attempt has finished.
func (r *runner) repeatStep(ctx context.Context, e step) error {
	r.env.Notice("an earlier attempt of the job has finished this command, with status %d", e.Status)
	r.nameGone()
	r.openStreams(r.steps.notes, r.steps.prefix())
	if err := r.closeStreams(); err != nil {
		return err
	}
	if r.steps.replaced {
		r.leaveStep(e)
	}
	ctx, cancel := context.WithTimeout(ctx, r.patience)
	defer cancel()
	_ = r.script.Stdin.Await(ctx, e.Input) // only so that its writer does not fail
	return statusOf(e.Status)
}

// leaveStep notes how the step has ended.
func (r *runner) leaveStep(end step) {
	s := r.steps
	if s == nil {
		return
	}
	e := &s.all[s.at]
	e.Paused, e.Ended, e.Status, e.Input = end.Paused, end.Ended, end.Status, r.script.Stdin.Taken()
	var err error
	switch {
	case e.Ended && s.replaced:
		err = s.notes.Forget()
	case e.Ended:
		if err := s.noteDelivered(); err != nil {
			r.env.Notice("cannot note the results of this command, so the job will not miss them: %v", err)
		}
		if err = s.keep(r.notes, r.streams); err == nil {
			err = s.save()
		}
	default:
		err = s.save()
	}
	if err != nil {
		r.env.Notice("cannot note how this command has ended, so a requeue would run it again: %v", err)
	}
}
