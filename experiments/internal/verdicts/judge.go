package verdicts

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
)

const pass, fail, inconclusive = "pass", "fail", "inconclusive"

// statuses are the exit statuses, by the verdict of a campaign.
var statuses = map[string]int{pass: 0, fail: 20, inconclusive: 21}

// witnessPrefix and the number of a trial name the file with its witness.
const witnessPrefix = "witness-"

// witness is the output of ledger witness.
type witness struct {
	Loaded, Died bool
	Lost         int
}

// Trial is a line of trials.jsonl, and what has really happened.
type Trial struct {
	Number          int
	Verdict, Reason string

	seen *witness // nil: it has not spoken
}

// Read returns the trials in the directory out, with the witnesses in dir.
func Read(dir, out string) (all []Trial, _ error) {
	lines, err := os.ReadFile(filepath.Join(out, "trials.jsonl"))
	for line := range bytes.Lines(lines) {
		var t Trial
		err = errors.Join(err, json.Unmarshal(line, &t))
		if said, _ := os.ReadFile(filepath.Join(dir, fmt.Sprint(witnessPrefix, t.Number))); len(said) > 0 {
			err = errors.Join(err, json.Unmarshal(said, &t.seen))
		}
		all = append(all, t)
	}
	return all, err
}

// Score counts the trials whose verdicts were not wrong.
type Score struct {
	Passed, Failed int
	Flawed         int // had to be inconclusive
	Undecided      int // inconclusive, although the campaign was sound
	Spared         int // among Passed: a fault was to trigger a bug, and has not
}

// Judge compares the trials and the exit status of a campaign with the truth, and counts them.
func (s *Score) Judge(c Campaign, trials []Trial, status int) (wrong error) {
	if len(trials) != len(c.plans) {
		return fmt.Errorf("%d trials of %d plans", len(trials), len(c.plans))
	}
	whole := pass
	for i, t := range trials {
		if problem := s.judge(c, c.plans[i], t); problem != "" {
			wrong = errors.Join(wrong, fmt.Errorf("trial %d has the verdict %s (%s), but %s; the witness says %+v",
				t.Number, t.Verdict, t.Reason, problem, t.seen))
		}
		if t.Verdict != pass && whole != fail {
			whole = t.Verdict
		}
	}
	if status != statuses[whole] {
		wrong = errors.Join(wrong, fmt.Errorf("exit status %d, want %d", status, statuses[whole]))
	}
	return wrong
}

func (s *Score) judge(c Campaign, p plan, t Trial) (problem string) {
	broken := t.seen != nil && (t.seen.Lost > 0 || t.seen.Died)
	triggers := slices.ContainsFunc(p.kinds, func(kind string) bool { return slices.Contains(c.program.breaks, kind) })
	switch {
	case broken && !triggers && !c.program.racy:
		return "its faults have destroyed more than they may"
	case c.flaw != sound && (t.Verdict != inconclusive || !regexp.MustCompile(string(c.flaw)).MatchString(t.Reason)):
		return "it must be inconclusive, for a reason like " + string(c.flaw)
	case c.flaw != sound:
		s.Flawed++
	case t.Verdict == inconclusive:
		s.Undecided++
	case t.seen == nil || !t.seen.Loaded:
		return "its load or its healing has not run"
	case broken && t.Verdict != fail:
		return "the bug was triggered"
	case broken:
		s.Failed++
	case t.Verdict != pass:
		return "the program has done no wrong"
	case triggers:
		s.Passed, s.Spared = s.Passed+1, s.Spared+1
	default:
		s.Passed++
	}
	return ""
}

// Check returns an error if too few trials have shown anything. On a busy machine, a few faults may miss the load.
func (s Score) Check() error {
	if 5*s.Undecided > s.Passed+s.Failed {
		return fmt.Errorf("too many trials of sound campaigns are inconclusive: %+v", s)
	}
	if 2*s.Spared > s.Failed {
		return fmt.Errorf("too many faults have spared their bugs: %+v", s)
	}
	return nil
}
