package main

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"strings"
	"time"
)

func testNamed(all []part, patterns []string, out io.Writer) error {
	parts, err := named(all, patterns)
	if err != nil {
		return err
	}
	return testParts(parts, math.MaxInt64, out)
}

func testShare(all []part, revision string, limit time.Duration, out io.Writer) error {
	commit, err := commitOf(revision)
	if err != nil {
		return err
	}
	parts := shareOf(all, commit)
	fmt.Fprintf(out, "The share of commit %.12s: %s\n", commit, commandFor(parts))
	return testParts(parts, limit, out)
}

func commandFor(parts []part) string { return fmt.Sprintf("make test-long PARTS='%s'", namesOf(parts)) }

// testParts runs one part at a time, and goes on after a failure. It begins no part whose estimate exceeds what is
// left of a time limit.
func testParts(parts []part, left time.Duration, out io.Writer) error {
	listParts(parts, out)
	var summary strings.Builder
	var failed []part
	for _, p := range parts {
		if p.estimate > left {
			fmt.Fprintf(&summary, "%-16s not run: there is no time left for it\n", p.name())
			continue
		}
		begun, verdict := time.Now(), "passed"
		if err := p.run(out); err != nil {
			failed, verdict = append(failed, p), "FAILED: "+err.Error()
		}
		took := time.Since(begun)
		left -= took
		fmt.Fprintf(&summary, "%-16s %4.1f of %2.0f min  %s\n", p.name(), took.Minutes(), p.estimate.Minutes(), verdict)
	}
	fmt.Fprintf(out, "\n%s", &summary)
	if len(failed) > 0 {
		return fmt.Errorf("%d of %d parts have failed; repeat them with %s", len(failed), len(parts), commandFor(failed))
	}
	return nil
}

// run wants to see the test pass, because "go test" also succeeds if it skips the test, or does not find it.
func (p part) run(out io.Writer) error {
	passed := false
	limit := max(3*p.estimate, 10*time.Minute) // a short part may first have to compile the programs
	flags := []string{"-v", "-run=^" + p.test + "$", "-timeout=" + limit.String()}
	err := pass{dirs: []string{p.dir}, flags: flags}.run(func(lines iter.Seq[string]) {
		for line := range lines {
			fmt.Fprint(out, line)
			passed = passed || strings.HasPrefix(line, "--- PASS: "+p.test+" ")
		}
	})
	if err == nil && !passed {
		return errors.New("the test was skipped")
	}
	return err
}
