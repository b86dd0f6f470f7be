// Package report writes the results of a campaign as JUnit XML and as one HTML page.
//
// Both read the trials several times, and keep one in memory at a time. Any string in them may come from a guest.
package report

import (
	"fmt"
	"iter"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/protocol/text"
)

// Trials yields the trials of a campaign. Each iteration yields the same ones.
type Trials = iter.Seq2[outcome.Trial, error]

// outputBudget limits the bytes of consoles and checks that one report quotes. Browsers and CI servers cope with that.
const outputBudget = 4 << 20

// quoter makes output of guests and checks readable, until a report has quoted outputBudget.
type quoter struct{ spent int }

// quote removes a terminal's escape sequences and control characters, but keeps lines and tabs.
func (q *quoter) quote(output string) string {
	if q.spent >= outputBudget {
		return "(left out to keep this report small; see trials.jsonl)"
	}
	var filter text.Filter
	kept := filter.Append(nil, []byte(output+"\n")) // the line feed ends an incomplete character
	quoted := strings.NewReplacer("\r\n", "\n", "\r", "\n", "\b", "").Replace(string(kept))
	q.spent += len(quoted)
	return strings.TrimRight(quoted, "\n")
}

// span formats microseconds for people.
func span(us uint64) string {
	switch d := time.Duration(us) * time.Microsecond; {
	case d < time.Second:
		return fmt.Sprintf("%.1f ms", float64(us)/1e3)
	case d < 2*time.Minute:
		return fmt.Sprintf("%.2f s", d.Seconds())
	default:
		return d.Round(time.Second).String()
	}
}

// seconds formats microseconds as a number of seconds.
func seconds(us uint64) string { return fmt.Sprintf("%.3f", float64(us)/1e6) }

// effect says what became of a fault.
func effect(f outcome.Fault) string {
	said := "not injected"
	if f.Injected {
		said = fmt.Sprintf("injected at %s s, hits: %d", seconds(f.AtUS), f.Hits)
	}
	if len(f.Guests) > 0 {
		said += ", guests: " + strings.Join(f.Guests, " ")
	}
	if f.Problem != "" {
		said += "; " + f.Problem
	}
	return strings.Join(append([]string{said}, f.Details...), "; ")
}

// tallies returns the verdicts of each plan, by its number.
func tallies(c outcome.Campaign) map[int]outcome.Tally {
	all := make(map[int]outcome.Tally, len(c.Plans))
	for _, p := range c.Plans {
		all[p.Number] = p.Tally
	}
	return all
}

// times returns how many of the trials have the verdict.
func times(t outcome.Tally, v outcome.Verdict) int {
	switch v {
	case outcome.Pass:
		return t.Passed
	case outcome.Fail:
		return t.Failed
	}
	return t.Inconclusive
}

// repeats says how often the trials of a plan have come to the verdict v.
func repeats(plan outcome.Tally, v outcome.Verdict) string {
	return fmt.Sprintf("%d of %d", times(plan, v), plan.Trials())
}

// known returns Inconclusive for a verdict that this version does not know, as Tally.Count does.
func known(v outcome.Verdict) outcome.Verdict {
	if v == outcome.Pass || v == outcome.Fail {
		return v
	}
	return outcome.Inconclusive
}
