package batch

import (
	"slices"

	"fermata/cmd/internal/batch/order"
	"fermata/protocol/fault"
)

// Steps with the same What are twins. They may still differ in a file that the script prepares for each, or only in
// their number. If the script skips finished ones after a requeue, a later twin looks like the first, and would get its
// results. So a finished step is repeated only on evidence that the call is that step.

const twinHint = "let each command name its turn, as in " + order.Variable + "=$i fermata run ..."

// distance returns in how many of some Details a call differs from a step.
func (e step) distance(c signature, names []string) (n int) {
	for _, name := range names {
		if e.Details[name] != c.Details[name] {
			n++
		}
	}
	return n
}

// doubt returns an error if a call that has been matched with a finished step may be another one.
func (s *steps) doubt(c signature, at int, varies []string) error {
	e := s.all[at]
	if !e.Ended || s.order.Kind == order.Fixed {
		return nil
	}
	hasTwin := slices.ContainsFunc(s.all[at+1:], func(l step) bool {
		return l.What == e.What && l.distance(c, varies) <= e.distance(c, varies)
	})
	// A script does not skip an unfinished step. Behind that, the call may be one that no attempt has made yet.
	isNamed := s.order.Kind == order.Distinct || len(varies) > 0 && e.distance(c, varies) == 0
	due := slices.IndexFunc(s.all[at+1:], s.isDue)
	if !hasTwin && (due >= 0 || isNamed) {
		return nil
	}
	hint := twinHint
	if due >= 0 {
		hint += "; a new job continues the unfinished command with --key " + s.all[at+1+due].Key
	}
	return fault.WithHint(fault.New(fault.Mismatch, "an earlier attempt of the job has finished this command, but the "+
		"script may have skipped that turn, and mean a later one that looks the same"), hint)
}

// isFirstTwin reports whether this process is the second of twins that doubt could not tell apart.
func (s *steps) isFirstTwin() bool {
	e, twins := s.all[s.at], 0
	for _, earlier := range s.all[:s.at] {
		if earlier.What == e.What && earlier.distance(e.signature, e.Varies) == 0 {
			twins++
		}
	}
	return twins == 1 && s.order.Kind != order.Fixed
}
