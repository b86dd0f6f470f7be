// Package verdict decides what a trial has shown. A pass needs evidence: the load was at work, each fault had an effect
// on each of its targets, the checks ran, and no guest ended unplanned. The package does no I/O, and reads no clock.
package verdict

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/protocol/text"
)

// Facts are what was observed in a trial. Times count from its beginning.
type Facts struct {
	Loads  []Load
	Faults []Fault
	Checks []outcome.Check // a guest that has crashed is among them

	// Lost says what has gone wrong with Fermata's nodes or the cluster as a whole. It may be why a check has failed.
	Lost []string
	// Doubts are further reasons why a pass would prove nothing, such as a cluster that has not healed.
	Doubts []string

	// Faultless has the loads that have also run without any fault, by name.
	Faultless map[string]outcome.Load

	HasLoad      bool // the file has one, although it may not have begun
	Disturbed    bool // faults have preceded the trial
	ChecksFollow bool // in other trials
	Crashed      bool // a guest has
	OfState      bool // the trial judges the checkpoint itself, which may be why a load fails
}

// Load is one run of a step of the load, in one guest or on the host.
type Load struct {
	Name, Guest string
	From, To    time.Duration
	Ran         bool   // at least in part
	Failure     string // empty if it has succeeded, or was still at work when its time was up

	Pending bool // it was ended before it had a result, so it may yet turn out to be broken
	Endless bool // nobody can see it end: To is only when it was typed
	Judged  bool // it has failed as a check
}

// Fault is a fault of the plan.
type Fault struct {
	Text     string
	Problem  string // why it was not injected
	From, To time.Duration
	After    time.Duration // it strikes that long after From

	Triggered bool // a console has just shown its pattern, so somebody was at work
	Lingers   bool // a load that comes after its end still meets its effect
	Boots     bool // its targets lose their memory, and what is typed while they boot
	Optional  bool // it may miss, if another fault does not
	TooLate   bool // its Problem is that the load was over
	Cut       *Cut // nil unless the end of the load has ended it before its time

	Targets   []string
	Hits      uint64
	GuestHits map[string]uint64 // empty: the nodes do not say
	Unknown   []string          // nodes whose hits are missing
	Failures  []string          // it has stopped half way
	Harmless  bool              // by them, it has only done less, so a check that fails all the same counts
}

// Cut says how long a fault had been in effect when the end of the load ended it.
type Cut struct {
	After time.Duration
	Needs time.Duration // in less time, it has done next to nothing
}

func (c Cut) String() string {
	return `"duration: load" ended it after ` + c.After.Truncate(time.Millisecond).String()
}

// deafTime is how long after the end of a fault that boots it a guest certainly reads no input.
const deafTime = time.Second

// Of returns the verdict of a trial, and the reason unless it is a pass.
func Of(f Facts) (outcome.Verdict, string) {
	if v, reason := f.apartFromDoubtedLoads(); v != outcome.Pass {
		return v, reason
	}
	for _, l := range f.doubtedLoads() {
		const neverSeen = "it was never seen at work: "
		switch failure := f.Faultless[l.Name].Failure; {
		case !f.hasRunAlone(l):
			return outcome.Inconclusive, Describe("load", l.Name, l.Guest, strings.TrimSuffix(neverSeen+l.Failure, ": "))
		case failure != "":
			return outcome.Inconclusive, Describe("load", l.Name, l.Guest, "it fails without faults, too: "+failure)
		}
	}
	return outcome.Pass, ""
}

// Unproven returns the loads that have not run without faults yet, if the verdict depends on that.
func Unproven(f Facts) (loads []outcome.Load) {
	v, _ := f.apartFromDoubtedLoads()
	for _, l := range f.doubtedLoads() {
		matters := v == outcome.Pass || v == outcome.Fail && f.mayStarveChecks(l)
		if matters && !f.hasRunAlone(l) {
			loads = append(loads, outcome.Load{Name: l.Name, Failure: l.Failure, Pending: l.Pending})
		}
	}
	return loads
}

// hasRunAlone reports whether a run without faults says enough about a load. One that was cut short excuses no
// failure.
func (f Facts) hasRunAlone(l Load) bool {
	alone, tried := f.Faultless[l.Name]
	return tried && (l.Pending || !alone.Pending || alone.Failure != "")
}

// doubtedLoads returns those that are pending or have failed. A fault may be the cause, or they may be broken: even one
// that has run for a while may only have waited.
func (f Facts) doubtedLoads() []Load {
	return slices.DeleteFunc(slices.Clone(f.Loads), func(l Load) bool { return l.Failure == "" && !l.Pending })
}

func (f Facts) apartFromDoubtedLoads() (outcome.Verdict, string) {
	lost := slices.Clone(f.Lost)
	for _, fault := range f.Faults {
		if len(fault.Failures) > 0 && !fault.Harmless {
			lost = append(lost, Describe("fault", fault.Text, "", fault.Flaw()))
		}
	}
	failed := f.firstCheck(outcome.Fail)
	switch {
	case len(lost) > 0 && failed != "":
		return outcome.Inconclusive, fmt.Sprintf("%s (which may be the cause of %s)", lost[0], failed)
	case len(lost) > 0:
		return outcome.Inconclusive, lost[0]
	case failed != "" && f.missingLoad() != "":
		return outcome.Inconclusive, fmt.Sprintf("%s (which may be the cause of %s)", f.missingLoad(), failed)
	case failed != "" && len(f.Doubts) > 0:
		return outcome.Fail, fmt.Sprintf("%s (after %s)", failed, f.Doubts[0])
	case failed != "":
		return outcome.Fail, failed
	}
	if reason := cmp.Or(f.brokenLoad(), f.missedFault(), first(f.Doubts), f.idleFault(), f.openCheck()); reason != "" {
		return outcome.Inconclusive, reason
	}
	return outcome.Pass, ""
}

func first(reasons []string) string {
	if len(reasons) == 0 {
		return ""
	}
	return reasons[0]
}

// Flaw says why the fault has not done what was planned, or returns "".
func (f Fault) Flaw() string {
	switch {
	case len(f.Failures) > 0:
		return "it has failed: " + strings.Join(f.Failures, "; ")
	case f.Problem != "":
		return f.Problem
	case len(f.Unknown) > 0:
		return "its hits are unknown: " + strings.Join(f.Unknown, "; ")
	case f.Cut != nil && f.Cut.After < f.Cut.Needs:
		return fmt.Sprintf(`%s, but it needs %s; set "when" to an earlier line`, f.Cut, f.Cut.Needs)
	}
	miss := f.miss()
	if miss != "" && f.Cut != nil {
		return fmt.Sprintf("%s, and %s; let it strike earlier, or the load run longer", miss, f.Cut)
	}
	return miss
}

// miss says where the fault has had no effect, or returns "".
func (f Fault) miss() string {
	if f.Hits == 0 {
		return "it has hit nothing"
	}
	spared := slices.DeleteFunc(slices.Clone(f.Targets), func(guest string) bool { return f.GuestHits[guest] > 0 })
	if len(spared) > 0 && len(f.GuestHits) > 0 {
		return "it has had no effect on " + text.Clip(strings.Join(spared, ", "), 200)
	}
	return ""
}

func (f Facts) missedFault() string {
	for _, fault := range f.Faults {
		if flaw := fault.Flaw(); flaw != "" && !f.excuses(fault) {
			return Describe("fault", fault.Text, "", flaw)
		}
	}
	return ""
}

// brokenLoad finds a load that has not run, or whose failure no fault explains.
func (f Facts) brokenLoad() string {
	for _, l := range f.Loads {
		switch {
		case !l.Ran:
			return Describe("load", l.Name, l.Guest, l.Failure)
		case l.Failure != "" && !f.explains(l):
			return Describe("load", l.Name, l.Guest, "it has failed before any fault: "+l.Failure)
		}
	}
	return ""
}

// missingLoad finds a load that has failed, and not because of a fault. A check may then only lack its data.
func (f Facts) missingLoad() string {
	for _, l := range f.Loads {
		if f.mayStarveChecks(l) && (!f.explains(l) || f.Faultless[l.Name].Failure != "") {
			return Describe("load", l.Name, l.Guest, l.Failure)
		}
	}
	return ""
}

// mayStarveChecks reports whether the failure of a load could be all that is behind the failed checks.
func (f Facts) mayStarveChecks(l Load) bool {
	judged := slices.ContainsFunc(f.Loads, func(other Load) bool { return other.Judged })
	return !f.Crashed && (!l.Ran || l.Failure != "" && !l.Pending && !judged && !f.OfState)
}

// explains reports whether a fault may be why a load has failed.
func (f Facts) explains(l Load) bool {
	precedes := func(fault Fault) bool { return fault.Problem == "" && fault.From <= l.To }
	return f.Disturbed || slices.ContainsFunc(f.Faults, precedes)
}

// idleFault finds a fault that has struck while no load was at work.
func (f Facts) idleFault() string {
	for _, fault := range f.Faults {
		if f.isIdle(fault) && !f.excuses(fault) {
			return Describe("fault", fault.Text, "",
				`no load was at work meanwhile; aim it with "when", or add "wait" to a load that goes on in the background`)
		}
	}
	return ""
}

func (f Facts) isIdle(fault Fault) bool {
	strikes := fault.From + fault.After
	meets := func(l Load) bool { return f.lastsUntil(l, strikes) && (l.From <= fault.To || fault.Lingers) }
	return f.HasLoad && !fault.Triggered && !slices.ContainsFunc(f.Loads, meets)
}

// excuses reports whether a fault may miss. One that Fermata could not inject has not just missed.
func (f Facts) excuses(fault Fault) bool {
	return fault.Optional && (fault.Problem == "" || fault.TooLate) && len(fault.Failures)+len(fault.Unknown) == 0 &&
		slices.ContainsFunc(f.Faults, func(other Fault) bool { return other.Flaw() == "" && !f.isIdle(other) })
}

// lastsUntil reports whether a load has not ended before a time. An endless one ends when its guest boots.
func (f Facts) lastsUntil(l Load, at time.Duration) bool {
	if !l.Endless {
		return at <= l.To
	}
	return !slices.ContainsFunc(f.Faults, func(fault Fault) bool {
		down := fault.From + fault.After
		unheard := down <= l.From && l.From < fault.To+deafTime
		return fault.Boots && slices.Contains(fault.Targets, l.Guest) && (unheard || l.From < down && down < at)
	})
}

func (f Facts) openCheck() string {
	if len(f.Checks) == 0 && !f.ChecksFollow {
		return "no check has run"
	}
	return f.firstCheck(outcome.Inconclusive)
}

func (f Facts) firstCheck(v outcome.Verdict) string {
	for _, c := range f.Checks {
		if c.Verdict == v {
			return Describe("check", c.Name, c.Guest, WithLastLine(c.Reason, c.Output))
		}
	}
	return ""
}

// Describe returns a sentence such as `check "alive" in g1: exit status 1`.
func Describe(what, name, guest, reason string) string {
	if guest != "" {
		guest = " in " + guest
	}
	return what + " " + Quote(name) + guest + ": " + reason
}

// WithLastLine adds the last line of a step's output to the reason for its failure, unless that quotes it already.
func WithLastLine(reason, output string) string {
	output = strings.TrimSpace(output)
	last := output[strings.LastIndexByte(output, '\n')+1:]
	if last == "" || strings.HasSuffix(reason, Quote(last)) {
		return reason
	}
	return reason + ", after it printed " + Quote(last)
}

// Quote returns a text as reasons show it.
func Quote(s string) string { return `"` + text.Clip(s, 200) + `"` }
