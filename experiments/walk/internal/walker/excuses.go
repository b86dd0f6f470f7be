package walker

import (
	"regexp"
	"slices"
	"strings"
	"time"

	"fermata/experiments/walk/internal/model"
)

// reason is a way in which a command may fail.
type reason func(*refusal) bool

func exits(statuses ...int) reason {
	return func(r *refusal) bool { return slices.Contains(statuses, r.status) }
}

// mentions looks at the message. A drain gives all its problems the same status.
func mentions(expression string) reason {
	pattern := regexp.MustCompile(expression)
	return func(r *refusal) bool { return pattern.MatchString(r.said) }
}

func noLogin(r *refusal) bool {
	return strings.HasPrefix(r.line, "cp ") || strings.HasPrefix(r.line, "exec ")
}

func both(a, b reason) reason { return func(r *refusal) bool { return a(r) && b(r) } }

func either(reasons ...reason) reason {
	return func(r *refusal) bool { return slices.ContainsFunc(reasons, func(fits reason) bool { return fits(r) }) }
}

// The reasons.
var (
	interrupted = either(exits(statusInterrupted, statusKilled), mentions("interrupted|cancel"))
	busy        = exits(statusBusy)
	missing     = exits(statusNotFound)
	overdue     = mentions("time is over")
	unsaved     = mentions("not saved|it was saved, but|was lost before")
	noRoom      = mentions("place guest|cordon")
	undone      = exits(statusBusy, statusUnavailable, statusAborted)
	silent      = either(undone, exits(statusDeadline, statusUnknown), noRoom, noLogin)
	// A guest or a cluster has ended, has been replaced or is held, which a command may meet at any point.
	gone = either(silent, exits(statusInvalid, statusNotFound), both(exits(1), mentions("guest|QEMU")))
	full = either(undone, exits(statusNoSpace), mentions("no space|is full|quota"))
	bare = either(undone, mentions("is not there|no such file|read-only file system|has been moved, unmounted"))
)

// effects are what a disturbance may do besides failing commands.
type effects int

const (
	holds   effects = 1 << iota // it keeps guests standing
	foils                       // it foils a rescue that has the time
	lingers                     // for some seconds after it, commands may be aborted or get no answer
)

// disturbance says what some steps may do to the other steps of their move.
type disturbance struct {
	steps   string
	effects effects
	reason  reason
}

// disturbances has a row for each way in which steps disturb others. A step without one excuses nothing.
var disturbances = []disturbance{
	{"checkpoint background transient drain schedule trickle retention recovery login verify dry-run compact renew", 0, busy},
	{"delete prune export-import retention campaign-clean", 0, either(busy, missing)},
	{"export-import", 0, exits(statusExists)},
	{"rollback move restart branch boot final node-drain node-leave no-room delete-cluster down", foils, gone},
	{"step-clock power-off", foils, gone},
	{"replace-image", foils, either(gone, exits(statusMismatch))},
	{"campaign-run campaign-explore campaign-crashes", foils, either(busy, noRoom)},

	{"inject-wire inject-filtered", 0, either(busy, noLogin)},
	{"deaf-guest", 0, overdue}, // a cut waits for it
	{"spill-fails", foils, mentions("spill")},
	{"kill-gateway", lingers, either(noLogin, mentions("gateway"))},
	{"inject-guest inject-freeze inject-disk inject-reset lose-writes reboot kill-sentry", holds | foils, gone},
	{"kill-qemu kill-filler", holds | foils | lingers, either(gone, mentions("filler"))},
	{"kill-watchdog", lingers, mentions("watchdog")},

	{"cancel failpoint", 0, either(interrupted, mentions("failpoint"))},
	{"cancel failpoint freeze cut-off kill-coordinator lose-leader kill-agent upgrade", holds | lingers, silent},
	{"kill-coordinator lose-leader failpoint", 0, missing}, // it has forgotten an operation, or done it unanswered
	{"kill-data-plane", holds | lingers, either(silent, mentions("data plane"))},
	{"kill-node", holds | foils | lingers, either(gone, mentions("data plane|watchdog|filler"))},

	{"tier-full", lingers, full},
	{"tier-absent", lingers, bare},
	{"repo-full", foils | lingers, full},
	{"repo-absent", foils | lingers, bare},
	{"state-full", holds | foils | lingers, either(full, gone)},
	{"state-absent", holds | foils | lingers, either(bare, gone)},
	{"base-outage", holds | foils | lingers, either(gone, exits(statusMismatch), mentions(`base\.raw|base image`))},
	{"mds-freeze mds-kill evict", holds | foils | lingers, either(silent, bare, mentions("repository"))},
}

func disturbancesOf(steps ...string) []disturbance {
	return slices.DeleteFunc(slices.Clone(disturbances), func(d disturbance) bool {
		return !slices.ContainsFunc(strings.Fields(d.steps), func(name string) bool { return slices.Contains(steps, name) })
	})
}

func (e effects) of(steps ...string) bool {
	return slices.ContainsFunc(disturbancesOf(steps...), func(d disturbance) bool { return d.effects&e != 0 })
}

// explains reports whether one of the steps may make a command beside it fail in this way.
func explains(steps []string, r *refusal) bool {
	return len(steps) > 0 && r.status == statusCorrupt || // the model judges that
		slices.ContainsFunc(disturbancesOf(steps...), func(d disturbance) bool { return d.reason(r) })
}

// isExcused reports whether the other steps of its move explain a refusal.
func (r *refusal) isExcused() bool {
	if r.inTime {
		return foils.of(r.beside...)
	}
	return r.expected || explains(r.beside, r)
}

// reconsider takes back an excuse that rests on steps which have turned out to do nothing.
func (r *refusal) reconsider(skipped []string) {
	r.beside = slices.DeleteFunc(r.beside, func(step string) bool { return slices.Contains(skipped, step) })
	r.excused = r.excused && r.isExcused()
}

// blame adds a fault to those that disturb the move.
func (a *act) blame(fault string) {
	a.note(func(*turn) { a.steps = append(a.steps, fault) })
}

// others returns the other steps of the move.
func (a *act) others() (steps []string) {
	a.note(func(*turn) { steps = slices.Clone(a.steps) })
	if a.shared {
		return slices.Delete(steps, a.index, a.index+1)
	}
	return nil
}

// isUpset reports whether a disturbance may have kept a command that has succeeded from doing its best.
func (a *act) isUpset() bool {
	return (holds | foils | lingers).of(a.others()...) || a.mayPass(&refusal{status: statusAborted})
}

// allowStandFor gives all guests leave to stand since a step began, if it can hold them. A cut waits for its budget at
// most, and a final round for its lease.
func (w *walker) allowStandFor(step string, begun time.Time) {
	if holds.of(step) {
		w.allowStand(model.Leave{Span: model.Span{From: begun}, Apart: true}, w.pauseBudget()+stayLease)
	}
}

func (w *walker) pauseBudget() time.Duration { return w.patience() / 4 }
