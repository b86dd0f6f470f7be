package prune

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/imageio/catalog"
)

// Retention says which checkpoints of a cluster are kept; the others may be deleted. A
// checkpoint is kept if at least one rule keeps it. The zero value keeps all.
type Retention struct {
	Last     int  // keep this number of newest checkpoints
	Hourly   int  // keep the newest of each of the last so many hours that have a checkpoint
	Daily    int  // the same for days
	Weekly   int  // the same for weeks, which begin on Monday
	Labelled bool // keep all that have a label
}

// IsZero reports whether there is no rule, which keeps all checkpoints.
func (p Retention) IsZero() bool { return p == Retention{} }

// Validate refuses negative numbers. It reports every problem at once.
func (p Retention) Validate() error {
	var errs []error
	for _, f := range []struct {
		name string
		n    int
	}{{"last", p.Last}, {"hourly", p.Hourly}, {"daily", p.Daily}, {"weekly", p.Weekly}} {
		if f.n < 0 {
			errs = append(errs, fmt.Errorf("keep %s: negative (%d)", f.name, f.n))
		}
	}
	return errors.Join(errs...)
}

// Decision says whether a Retention keeps a checkpoint.
type Decision struct {
	Cluster string
	Epoch   uint64
	Created time.Time // zero if the manifest cannot be read
	Label   string
	Damaged bool // a verification has found damage that affects its guests
	Keep    bool
	Why     string // reason for keeping it; empty if it is not kept
}

// decideAfter is like decide, for a cluster that has been rolled back. It also keeps what the rules would keep
// without the checkpoints that a rollback has left behind, so that these do not displace the present run's own.
func (p Retention) decideAfter(rollbacks []catalog.Rollback, cluster string, entries []catalog.Entry) []Decision {
	all := p.decide(cluster, entries)
	for _, r := range rollbacks {
		run := slices.DeleteFunc(slices.Clone(entries), func(e catalog.Entry) bool { return r.Left(e.Epoch) })
		for _, d := range p.decide(cluster, run) {
			i := slices.IndexFunc(all, func(other Decision) bool { return other.Epoch == d.Epoch })
			if d.Keep && !all[i].Keep {
				all[i].Keep, all[i].Why = true, fmt.Sprintf("%s, after the rollback to %d", d.Why, r.Checkpoint)
			}
		}
	}
	return all
}

// decide applies the rules to the checkpoints of a cluster, which are given and returned
// oldest first. It always keeps the newest intact checkpoint, and every one that cannot be
// read, because its contents are unknown.
//
// Rules count only intact checkpoints. A damaged one is kept in addition if a rule would keep
// it were it intact. Hours, days and weeks are those of UTC.
func (p Retention) decide(cluster string, entries []catalog.Entry) []Decision {
	out := make([]Decision, len(entries))
	periods := []struct {
		name string
		left int
		of   func(time.Time) string
		last string
	}{
		{"hourly", p.Hourly, func(t time.Time) string { return t.Format("2006-01-02 15h") }, ""},
		{"daily", p.Daily, func(t time.Time) string { return t.Format(time.DateOnly) }, ""},
		{"weekly", p.Weekly, func(t time.Time) string {
			year, week := t.ISOWeek()
			return fmt.Sprintf("%d week %d", year, week)
		}, ""},
	}
	intact := 0
	for i, e := range slices.Backward(entries) {
		d := Decision{Cluster: cluster, Epoch: e.Epoch}
		if e.Err != nil {
			d.Keep, d.Why = true, "cannot be read: "+e.Err.Error()
			out[i] = d
			continue
		}
		d.Damaged = e.Damage != nil
		d.Created, d.Label = time.Unix(0, e.Manifest.CreatedUnixNS).UTC(), e.Manifest.Label
		keep := func(why string) {
			if !d.Keep {
				d.Keep, d.Why = true, why
			}
		}
		switch {
		case p.IsZero():
			keep("no rule")
		case intact == 0 && d.Damaged:
			keep("damaged, but no newer one is intact")
		case intact == 0:
			keep("newest")
		case intact < p.Last && d.Damaged:
			keep("damaged, does not count as one of the last")
		case intact < p.Last:
			keep("last")
		}
		if d.Damaged && e.Damage.MayHavePassed() { // a rule that passes over damaged ones may want it
			keep("could not be read; verify or delete it")
		}
		if p.Labelled && d.Label != "" {
			keep("labelled")
		}
		// Each rule counts its periods from the newest, regardless of the other rules.
		for n := range periods {
			r := &periods[n]
			if period := r.of(d.Created); r.left > 0 && period != r.last {
				if d.Damaged {
					keep("damaged, does not count as " + r.name)
					continue
				}
				r.left--
				r.last = period
				keep(r.name)
			}
		}
		if !d.Damaged {
			intact++
		}
		out[i] = d
	}
	return out
}
