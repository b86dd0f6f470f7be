package main

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
	"time"

	"fermata/protocol/mustrun"
)

func (t tree) testNamed(all []part, patterns []string, out io.Writer) error {
	parts, err := named(all, patterns)
	if err != nil {
		return err
	}
	return t.testParts(parts, math.MaxInt64, out)
}

func (t tree) testShare(all []part, revision string, limit time.Duration, out io.Writer) error {
	commit, err := commitOf(revision)
	if err != nil {
		return err
	}
	exposures, err := t.exposuresOf(all)
	if err != nil {
		return err
	}
	parts := shareOf(all, exposures, commit, limit)
	if len(parts) == 0 {
		fmt.Fprintf(out, "The share of commit %.12s is empty: no part that a change concerns fits into %.0f minutes.\n",
			commit, max(limit, 0).Minutes())
		return nil
	}
	fmt.Fprintf(out, "The share of commit %.12s: %s\n", commit, commandFor(parts))
	return t.testParts(parts, limit, out)
}

func commandFor(parts []part) string { return fmt.Sprintf("make test-long PARTS='%s'", namesOf(parts)) }

// testParts runs one part at a time, and goes on after a failure. It begins no part whose estimate exceeds what is
// left of a time limit.
func (t tree) testParts(parts []part, left time.Duration, out io.Writer) error {
	if err := t.listParts(parts, out); err != nil {
		return err
	}
	var summary strings.Builder
	var failed []part
	for _, p := range parts {
		if p.estimate > left {
			fmt.Fprintf(&summary, "%-34s not run: there is no time left for it\n", p.name)
			continue
		}
		begun := time.Now()
		verdict, err := t.runAndRecord(p, out)
		if err != nil {
			failed, verdict = append(failed, p), "FAILED: "+err.Error()
		}
		took := time.Since(begun)
		left -= took
		fmt.Fprintf(&summary, "%-34s %4.1f of %3.3g min  %s\n", p.name, took.Minutes(), p.estimate.Minutes(), verdict)
	}
	fmt.Fprintf(out, "\n%s", &summary)
	if len(failed) > 0 {
		return fmt.Errorf("%d of %d parts have failed; repeat them with %s", len(failed), len(parts), commandFor(failed))
	}
	return nil
}

// runAndRecord returns the verdict on a part that passes. The pass counts for a commit only if the part's files were
// those of the commit both before and after the run.
func (t tree) runAndRecord(p part, out io.Writer) (string, error) {
	commit, before := t.commitWithFilesOf(p, "HEAD")
	if err := p.run(out); err != nil {
		return "", err
	}
	err := before
	if tiers := os.Getenv(mustrun.Env); tiers != "offered" && tiers != "all" {
		err = fmt.Errorf("%s=%s lets it skip some of its cases", mustrun.Env, tiers)
	}
	if err == nil {
		_, err = t.commitWithFilesOf(p, commit)
	}
	if err == nil {
		err = recordPass(p.name, commit)
	}
	if err != nil {
		return "passed, but is not recorded: " + err.Error(), nil
	}
	return "passed", nil
}

func (p part) run(out io.Writer) error {
	limit := max(3*p.estimate, 10*time.Minute) // a short part may first have to compile the programs
	switch p.kind {
	case racing:
		flags := []string{"-short", "-skip=^" + longPrefix, "-timeout=" + limit.String()}
		_, err := pass{dirs: p.dirs, flags: flags, race: true}.show(out)
		return err
	case fuzzing:
		return p.fuzz(out)
	}
	return p.runTest(limit, out)
}

// runTest wants to see the test pass, because "go test" also succeeds if it skips the test, or does not find it.
func (p part) runTest(limit time.Duration, out io.Writer) error {
	text, err := pass{dirs: p.dirs, flags: []string{"-v", "-run=^" + p.test + "$", "-timeout=" + limit.String()}}.show(out)
	if err == nil && !strings.Contains(text, "\n--- PASS: "+p.test+" ") {
		return errors.New("the test was skipped")
	}
	return err
}
