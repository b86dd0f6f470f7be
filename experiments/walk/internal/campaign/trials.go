package campaign

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fermata/experiments/walk/internal/model"
)

// The verdicts.
const (
	Pass         = "pass"
	Fail         = "fail"
	Inconclusive = "inconclusive"
)

// Exit statuses, from docs/scripting.md.
const (
	StatusFailed       = 20
	StatusInconclusive = 21
)

// CrashStates is how many states the walk lets Crashes check.
const CrashStates = 3

// Trial is a line of trials.jsonl.
type Trial struct {
	Number                int
	Name, Verdict, Reason string
	Crash                 *struct{ Lost string }
}

// Trials reads the results in a directory. A command that was killed may have left none, or half a line.
func Trials(dir string) (all []Trial, _ error) {
	data, err := os.ReadFile(filepath.Join(dir, "trials.jsonl"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for line := range bytes.Lines(data[:bytes.LastIndexByte(data, '\n')+1]) {
		var t Trial
		if err := json.Unmarshal(line, &t); err != nil {
			return nil, model.WrongVerdict.Found("%s has the trial %q: %v", dir, line, err)
		}
		all = append(all, t)
	}
	return all, nil
}

func (c Campaign) want(t Trial) string {
	if c.Doomed && (t.Name == bootPlan || t.Crash != nil) {
		return Fail
	}
	return Pass
}

// Judge checks the verdicts of trials. Only a disturbed one may be inconclusive, and nothing excuses the opposite.
func (c Campaign) Judge(trials []Trial, disturbed bool) error {
	for _, t := range trials {
		want := c.want(t)
		forItsReason := want == Pass || strings.HasPrefix(t.Reason, `check "intact `+c.Victim+`"`)
		if (t.Verdict != want || !forItsReason) && (t.Verdict != Inconclusive || !disturbed) {
			return model.WrongVerdict.Found("campaign %s of %s: trial %d (%s) has the verdict %s, want %s: %s",
				c.Mode, c.Checkpoint, t.Number, t.Name, t.Verdict, want, t.Reason)
		}
	}
	return nil
}

// JudgeEnd checks that a command which has come to its end has run all trials, and that its exit status sums them up.
func (c Campaign) JudgeEnd(trials []Trial, status int) error {
	has := func(verdict string) bool {
		return slices.ContainsFunc(trials, func(t Trial) bool { return t.Verdict == verdict })
	}
	least, most, want := 1, CrashStates, 0 // the guest decides how many writes are unflushed
	switch {
	case c.Mode == Explore:
		least, most = c.Budget+2, c.Budget+2
	case c.Services && len(trials) > 0 && trials[0].Verdict != Pass: // no fault follows such a control
		most = 1
	case c.Mode == Run && c.Doomed || c.Services:
		least, most = 3, 3
	case c.Mode == Run:
		least, most = 2, 2
	case c.Doomed: // narrowing a failure down takes further ones
		most = len(trials)
	}
	// Only if the states do not suffice does the first one lose a write.
	remain := len(trials) == CrashStates && trials[0].Crash != nil && trials[0].Crash.Lost != "none"
	if has(Fail) {
		want = StatusFailed
	} else if has(Inconclusive) || remain {
		want = StatusInconclusive
	}
	if len(trials) < least || len(trials) > most || status != want {
		return model.WrongVerdict.Found("campaign %s of %s has the exit status %d after %+v; want %d after %d to %d trials",
			c.Mode, c.Checkpoint, status, trials, want, least, most)
	}
	return nil
}

// Keeps returns how many checkpoints a campaign that has come to its end may have, of those whose labels contain label.
func (c Campaign) Keeps(trials []Trial) (label string, most int) {
	if c.Mode == Explore {
		return ": state of trial ", c.Budget
	}
	passed := func(t Trial) bool { return t.Verdict == Pass }
	return ": crash state ", len(slices.DeleteFunc(slices.Clone(trials), passed))
}
