package search

import "fermata/cmd/internal/campaign/outcome"

// None stands for an end of an interval that was not found.
const None = -1

// Bisect finds where failures begin in a series of n states, of which all fail from some point on. It returns the last
// state that passes and the first that fails. All between them are inconclusive. It judges no state twice.
//
// If the last conclusive state passes, bad is None. If the first one fails, good is None.
func Bisect(n int, judge func(i int) (outcome.Verdict, error)) (good, bad int, err error) {
	open := make([]int, n) // states that are not judged, and lie between good and bad
	for i := range open {
		open[i] = i
	}
	for good, bad = None, None; len(open) > 0; {
		at := len(open) / 2
		if bad == None {
			at = len(open) - 1 // without a failure, there is nothing to search for
		}
		verdict, err := judge(open[at])
		switch {
		case err != nil:
			return good, bad, err
		case verdict == outcome.Pass:
			good, open = open[at], open[at+1:]
		case verdict == outcome.Fail:
			bad, open = open[at], open[:at]
		default:
			open = append(open[:at], open[at+1:]...)
		}
	}
	return good, bad, nil
}
