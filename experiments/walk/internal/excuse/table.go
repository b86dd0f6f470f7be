package excuse

import (
	"regexp"
	"slices"
	"strings"
)

// Reason is a way in which a command may fail.
type Reason func(*Refusal) bool

// Exits looks at the exit status.
func Exits(statuses ...int) Reason {
	return func(r *Refusal) bool { return slices.Contains(statuses, r.Status) }
}

// Mentions looks at the message. A drain gives all its problems the same status.
func Mentions(expression string) Reason {
	pattern := regexp.MustCompile(expression)
	return func(r *Refusal) bool { return pattern.MatchString(r.Said) }
}

func noLogin(r *Refusal) bool {
	return strings.HasPrefix(r.Line, "cp ") || strings.HasPrefix(r.Line, "exec ")
}

func both(a, b Reason) Reason { return func(r *Refusal) bool { return a(r) && b(r) } }

// Either accepts what one of the reasons does.
func Either(reasons ...Reason) Reason {
	return func(r *Refusal) bool { return slices.ContainsFunc(reasons, func(fits Reason) bool { return fits(r) }) }
}

// The reasons.
var (
	interrupted = Either(Exits(StatusInterrupted, StatusKilled), Mentions("interrupted|cancel"))
	Busy        = Exits(StatusBusy)
	missing     = Exits(StatusNotFound)
	Overdue     = Mentions("time is over")
	Unsaved     = Mentions("not saved|it was saved, but|was lost before")
	noRoom      = Mentions("place guest|cordon")
	undone      = Exits(StatusBusy, StatusUnavailable, StatusAborted)
	silent      = Either(undone, Exits(StatusDeadline, StatusUnknown), noRoom, noLogin)
	// Gone says that a guest or a cluster has ended, has been replaced or is held. A command may meet that at any point.
	Gone = Either(silent, Exits(StatusInvalid, StatusNotFound), both(Exits(1), Mentions("guest|QEMU")))
	full = Either(undone, Exits(StatusNoSpace), Mentions("no space|is full|quota"))
	bare = Either(undone, Mentions("is not there|no such file|read-only file system|has been moved, unmounted"))
)

// Effects are what a disturbance may do besides failing commands.
type Effects int

// The effects.
const (
	Holds   Effects = 1 << iota // it keeps guests standing
	Foils                       // it foils a rescue that has the time
	Lingers                     // for some seconds after it, commands may be aborted or get no answer
	Starves                     // it lets guests wait for storage, and they take no frames meanwhile
)

// disturbance says what some steps may do to the other steps of their move.
type disturbance struct {
	steps   string
	Effects Effects
	Reason  Reason
}

// disturbances has a row for each way in which steps disturb others. A step without one excuses nothing.
var disturbances = []disturbance{
	{"checkpoint background transient drain schedule trickle retention recovery", 0, Busy},
	{"login verify dry-run compact renew", 0, Busy},
	{"delete prune export-import retention campaign-clean", 0, Either(Busy, missing)},
	{"export-import", 0, Exits(StatusExists)},
	{"rollback move restart branch boot final node-drain node-leave no-room delete-cluster down", Foils, Gone},
	{"step-clock power-off", Foils, Gone},
	{"replace-image", Foils, Either(Gone, Exits(StatusMismatch))},
	{"campaign-run campaign-explore campaign-crashes", Foils, Either(Busy, noRoom)},

	{"inject-wire inject-filtered", 0, Either(Busy, noLogin)},
	{"deaf-guest", 0, Either(Overdue, Mentions("too many frames in flight"))}, // a cut waits for it, while it sends
	{"spill-fails", Foils, Mentions("spill")},
	{"kill-gateway", Lingers, Either(noLogin, Mentions("gateway"))},
	{"inject-guest inject-freeze inject-disk inject-reset lose-writes reboot kill-sentry", Holds | Foils, Gone},
	{"kill-qemu kill-filler", Holds | Foils | Lingers, Either(Gone, Mentions("filler"))},
	{"kill-watchdog", Lingers, Mentions("watchdog")},

	{"cancel failpoint", 0, Either(interrupted, Mentions("failpoint"))},
	{"cancel failpoint freeze cut-off kill-coordinator lose-leader kill-agent upgrade", Holds | Lingers, silent},
	{"kill-coordinator lose-leader failpoint", 0, missing}, // it has forgotten an operation, or done it unanswered
	{"kill-data-plane", Holds | Lingers, Either(silent, Mentions("data plane"))},
	{"kill-node", Holds | Foils | Lingers, Either(Gone, Mentions("data plane|watchdog|filler"))},

	{"tier-full", Lingers, full},
	{"tier-absent", Lingers, bare},
	{"repo-full", Foils | Lingers, full},
	{"repo-absent", Foils | Lingers, bare},
	{"state-full console-full", Holds | Foils | Lingers, Either(full, Gone)},
	{"state-absent", Holds | Foils | Lingers, Either(bare, Gone)},
	{"base-outage", Holds | Foils | Lingers, Either(Gone, Exits(StatusMismatch), Mentions(`base\.raw|base image`))},
	{"mds-freeze mds-kill evict", Holds | Foils | Lingers, Either(silent, bare, Mentions("repository"))},

	{"state-full console-full state-absent base-outage inject-disk spill-fails kill-filler", Starves, Either()},
	{"repo-absent mds-freeze mds-kill evict", Starves, Either()}, // for lazy data, or for room for their old pages
}

// Steps returns the names that the table has.
func Steps() (names []string) {
	for _, d := range disturbances {
		names = append(names, strings.Fields(d.steps)...)
	}
	return names
}

func disturbancesOf(steps ...string) []disturbance {
	return slices.DeleteFunc(slices.Clone(disturbances), func(d disturbance) bool {
		return !slices.ContainsFunc(strings.Fields(d.steps), func(name string) bool { return slices.Contains(steps, name) })
	})
}

// Of reports whether one of the steps has one of the effects.
func (e Effects) Of(steps ...string) bool {
	return slices.ContainsFunc(disturbancesOf(steps...), func(d disturbance) bool { return d.Effects&e != 0 })
}

// explains reports whether one of the steps may make a command beside it fail in this way.
func explains(steps []string, r *Refusal) bool {
	return len(steps) > 0 && r.Status == StatusCorrupt || // the model judges that
		slices.ContainsFunc(disturbancesOf(steps...), func(d disturbance) bool { return d.Reason(r) })
}

// IsExcused reports whether the other steps of its move explain a refusal.
func (r *Refusal) IsExcused() bool {
	if r.InTime {
		return Foils.Of(r.Beside...)
	}
	return r.Expected || explains(r.Beside, r)
}

// Reconsider takes back an excuse that rests on steps which have turned out to do nothing.
func (r *Refusal) Reconsider(skipped []string) {
	r.Beside = slices.DeleteFunc(r.Beside, func(step string) bool { return slices.Contains(skipped, step) })
	r.Excused = r.Excused && r.IsExcused()
}
