package trial

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/suite"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/wait"
)

const (
	// maxNamed limits the failed tests of a run that become checks of their own.
	maxNamed = 50
	// betweenRuns keeps tests that fail at once from taking a processor.
	betweenRuns = 200 * time.Millisecond
	// warmUp is how long healthy services may still turn the last run away, as a database does while it reads its log.
	warmUp = time.Minute
	// maxOutput is how much of the tests' output is searched for failures, in bytes.
	maxOutput = 32 << 20
)

// testRun is one run of a user's tests.
type testRun struct {
	result
	suite.Report
}

// runTests runs the tests of a step once. The trial's directory gets their output and their JUnit file.
func (v *visit) runTests(ctx context.Context, s scenario.Step) (r testRun) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	name := filepath.Join(v.dir, fmt.Sprint("tests-", v.host.runs.Add(1)))
	run := suite.Run{Command: s.Host, Dir: v.File.Dir, JUnit: name + ".xml", Alone: !v.SideBySide}
	verbose := withoutGoCache("-test.v=true") // or "go test" would not tell that it skips tests
	env, begun := append(run.Begin(), "TMPDIR="+v.host.temporary, verbose), time.Now()
	defer func() {
		r.begun, r.took = begun, time.Since(begun)
		v.noteTests(s, r)
	}()
	log, err := os.Create(name + ".log")
	if err != nil {
		return testRun{result: unknown("%v", err)}
	}
	defer func() { _ = log.Close() }() // the verdict does not depend on it
	cmd, output := v.shell(ctx, v.script(s.Host)), &tail{limit: tailBytes}
	cmd.Env, cmd.Stdout = append(cmd.Env, env...), io.MultiWriter(output, log)
	cmd.Stderr = cmd.Stdout
	accepted := v.host.accepted()
	v.host.expect(begun)
	if r.result = v.runProcess(ctx, s, cmd, output); !r.ran || r.late || r.halted {
		return r
	}
	printed, err := readEnd(log, maxOutput)
	if err != nil {
		return testRun{result: unknown("%v", err)}
	}
	r.Report = run.End(r.status, printed)
	isLoad := slices.ContainsFunc(v.File.Load, func(l scenario.Step) bool { return l.Host == s.Host })
	switch {
	case len(r.Failures) > 0:
		r.verdict, r.reason = outcome.Fail, r.Failures[0].Reason
		if test := r.Failures[0].Test; test != "" {
			r.reason, r.output = oneLine(test+": "+r.reason), ""
		}
	case r.Problem != "":
		r.verdict, r.reason = outcome.Inconclusive, oneLine(r.Problem)
	case isLoad && v.host.ports != nil && v.host.accepted() == accepted:
		r.verdict, r.reason = outcome.Inconclusive, "the tests have connected to no published port"
	case r.Ran < s.Expected:
		r.verdict, r.reason = outcome.Inconclusive, fmt.Sprintf("only %d of %d tests ran", r.Ran, s.Expected)
	}
	return r
}

func readEnd(f *os.File, most int64) (string, error) {
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return "", err
	}
	data, err := io.ReadAll(io.NewSectionReader(f, max(size-most, 0), most))
	return string(data), err
}

// first returns the first failure with one of these causes, or nil.
func (r testRun) first(causes ...suite.Cause) *suite.Failure {
	if i := slices.IndexFunc(r.Failures, func(f suite.Failure) bool { return slices.Contains(causes, f.Cause) }); i >= 0 {
		return &r.Failures[i]
	}
	return nil
}

// recordTests makes a check of each failed test that counts, and reports whether there was one.
func (v *visit) recordTests(s scenario.Step, r testRun, all bool) (failed bool) {
	failures := slices.DeleteFunc(slices.Clone(r.Failures), func(f suite.Failure) bool {
		return !all && (!s.Asserts || f.Cause != suite.Assertion)
	})
	for _, f := range failures[:min(len(failures), maxNamed)] {
		detail := &tail{limit: tailBytes}
		_, _ = io.WriteString(detail, f.Detail) // it never fails
		one := r.result
		one.reason, one.output = oneLine(f.Reason), detail.String()
		if !all {
			one.reason += " (in the load; --under-faults says what counts there)"
		}
		v.recordCheck(scenario.Step{Name: oneLine(cmp.Or(f.Test, s.Name))}, one)
	}
	return len(failures) > 0
}

// checkWithTests runs tests as a check.
func (v *visit) checkWithTests(ctx context.Context, s scenario.Step) {
	v.host.checking.Store(true)
	patience := time.Now().Add(warmUp)
	r := v.runTests(ctx, s)
	for len(v.File.Services) > 0 && len(r.Failures) > 0 && r.first(suite.Assertion, suite.Unclear) == nil &&
		r.begun.Before(patience) && wait.For(ctx, longestPause) == nil {
		if f := r.first(suite.Mixed); f != nil {
			v.doubt(verdict.Describe("test", cmp.Or(f.Test, s.Name), "", oneLine(f.Reason)) +
				"; that may be a bug or just a slow start")
		}
		v.record(outcome.HealEvent, scenario.Step{Name: s.Name}, r.result)
		r = v.runTests(ctx, s)
	}
	if !v.recordTests(s, r, true) {
		v.recordCheck(s, r.result)
	}
}

// loadWithTests runs tests again and again until the faults are over, or until one has failed the trial.
func (v *visit) loadWithTests(ctx context.Context, phase time.Time, s scenario.Step) {
	l := verdict.Load{Name: s.Name, From: v.since(time.Now())}
	for {
		r := v.runTests(ctx, s)
		l.Ran, l.Pending = l.Ran || r.ran, r.halted
		l.Judged = v.recordTests(s, r, s.Check)
		if f := r.first(suite.Unclear, suite.Mixed); f != nil && s.Wary && !l.Judged {
			v.doubt(verdict.Describe("test", cmp.Or(f.Test, s.Name), "", oneLine(f.Reason)) +
				`; that may be a bug or just the fault, so say what counts with --under-faults or "check"`)
		}
		step := s
		step.Check = s.Check && !l.Judged || s.Asserts && (r.passed() || r.late && s.OverdueFails)
		if v.record(outcome.LoadEvent, step, r.result); !r.passed() && !r.halted {
			l.Failure = cmp.Or(l.Failure, verdict.WithLastLine(r.reason, r.output))
		}
		if !r.ran || r.late || r.Unread { // nobody knows what their assertions have found
			v.doubt(verdict.Describe("load", s.Name, "", r.reason))
			break
		}
		over := v.striking.Load() == 0 && time.Since(phase) >= v.File.Duration || v.File.EndsWithLoad
		idle := v.host.ports != nil && !v.host.usedSince(r.begun) // the faults wait for a connection
		if v.host.expect(time.Now()); l.Judged || over || idle || wait.For(ctx, betweenRuns) != nil {
			break
		}
	}
	l.To = v.since(time.Now())
	if v.host.ports != nil && v.host.usedSince(phase) {
		first, _ := v.host.ports.Activity()
		l.From = max(l.From, v.since(first))
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.facts.Loads = append(v.facts.Loads, l)
}

// noteTests keeps what a survey needs of a run.
func (v *visit) noteTests(s scenario.Step, r testRun) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.tests[s.Host] = scenario.Tests{Ran: r.Ran, Took: r.took}
}

// awaitTests waits until a fault is due, at a time after from, and returns a later from if it has had to wait longer.
// Tests may take long to compile and start, so the time counts from their first connection, and no fault strikes
// between two runs. The end of loading says that there will be no more.
func (v *visit) awaitTests(loading context.Context, from time.Time, at time.Duration) time.Time {
	if v.host.ports == nil || !slices.ContainsFunc(v.File.Load, func(s scenario.Step) bool { return s.Tests }) {
		return from
	}
	_ = wait.For(loading, time.Until(from.Add(at))) // inject waits for the rest
	due := time.Now()
	_ = wait.Until(loading, 5*time.Millisecond, func() (bool, error) { return v.host.inUse(), nil })
	return from.Add(time.Since(due))
}
