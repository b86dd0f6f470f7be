package outcome

import (
	"fmt"

	"fermata/internal/plural"
)

// Findings returns sentences about what the verdicts of a campaign rest on.
func (c Campaign) Findings() (all []string) {
	say := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	if p := c.Control; p != nil && p.Verdict() == Pass {
		say("The control without faults has passed, %s.", p.Repeats())
	} else if p != nil {
		say("Even the control without faults has not passed, so the other verdicts say little: %s", p.Reason)
	}
	for _, l := range c.Loads {
		if l.Failed > 0 {
			say(`Load "%s" has failed in %d of %s. Only its checks count for a verdict. The first reason was: %s`,
				l.Name, l.Failed, plural.Count(l.Trials, "trial"), l.Failure)
		}
	}
	if c.LateFaults > 0 {
		say("%s began more than a second late, because a probe or an earlier fault took that long.",
			plural.Count(c.LateFaults, "fault"))
	}
	if c.Retried > 0 {
		say("These results leave out %s, because of --retry.", plural.Count(c.Retried, "inconclusive trial"))
	}
	if cuts := c.PowerCuts; cuts.Struck > 0 {
		say("Each power cut loses the page cache. In %d of %s, a disk has also lost writes from its own cache.",
			cuts.Lossy, plural.Count(cuts.Struck, "power cut"))
	}
	for _, s := range c.Sometimes {
		if s.Trials == 0 {
			say(`No trial has shown "%s", which "sometimes" asks for.`, s.Pattern)
		} else {
			say(`"%s" was shown in %s.`, s.Pattern, plural.Count(s.Trials, "trial"))
		}
	}
	all = append(all, c.Goals.findings()...)
	if c.Barren {
		say(`No trial has reached a new state; look at the patterns and probes of "explore".`)
	}
	return append(all, c.crashFindings()...)
}
