package injections

import (
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/history"
	"fermata/protocol/api"
	"fermata/protocol/injection"
)

// lookAgain is the time between two looks at a fault whose time is up, until the nodes have undone it.
const lookAgain = 200 * time.Millisecond

// watch waits for the end of a fault, to record it in the history. Undoing the fault does not depend on it.
type watch struct {
	id    string
	since uint64 // of the incarnation
	timer *time.Timer
}

// watch begins to wait for the end of a fault, and forgets those of earlier incarnations.
func (in *Injector) watch(inc incarnation, made *api.Injection) {
	cluster, w := inc.Name, &watch{id: made.GetId(), since: inc.Since}
	in.unwatch(cluster, func(o *watch) bool { return o.since < w.since || o.id == w.id })
	if made.GetFault().GetForMs() == 0 {
		return
	}
	left := time.Until(time.Unix(0, made.GetBegunUnixNs())) + time.Duration(made.GetFault().GetForMs())*time.Millisecond
	in.mu.Lock()
	defer in.mu.Unlock()
	w.timer = time.AfterFunc(left+lookAgain, func() { in.cfg.Term.Go(func() { in.look(cluster, w) }) })
	in.watches[cluster] = append(in.watches[cluster], w)
}

// unwatch ends the watches that match, and reports whether there were any.
func (in *Injector) unwatch(cluster string, match func(*watch) bool) (found bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.watches[cluster] = slices.DeleteFunc(in.watches[cluster], func(w *watch) bool {
		if !match(w) {
			return false
		}
		w.timer.Stop()
		found = true
		return true
	})
	if len(in.watches[cluster]) == 0 {
		delete(in.watches, cluster)
	}
	return found
}

// look records the end of a fault whose time is up. A fault that has ended with its incarnation gets no entry,
// because the restart or stop has one.
func (in *Injector) look(cluster string, w *watch) {
	var ended *api.Injection
	ctx := in.cfg.Term.Context()
	if inc, err := in.incarnationOf(ctx, cluster); err == nil && inc.Since == w.since {
		all, _ := inc.list(ctx, nil) // the entry says if hits are missing
		if i := slices.IndexFunc(all.Injections, func(i *api.Injection) bool { return i.GetId() == w.id }); i >= 0 {
			ended = all.Injections[i]
		}
	}
	if ended.GetActive() {
		in.mu.Lock()
		defer in.mu.Unlock()
		if slices.Contains(in.watches[cluster], w) {
			w.timer.Reset(lookAgain)
		}
	} else if in.unwatch(cluster, func(o *watch) bool { return o == w }) && ended != nil {
		in.recordEnd(ended, "has ended")
	}
}

func (in *Injector) recordEnd(i *api.Injection, how string) {
	text := fmt.Sprintf("%s %s; hits: %d", i.GetId(), how, i.GetHits())
	if len(i.GetUnknown()) > 0 {
		text += " or more"
	}
	if len(i.GetFailures()) > 0 {
		text += "; failed: " + i.GetFailures()[0]
	}
	in.cfg.History.Record(&api.HistoryEntry{
		Kind: history.FaultEnded, Cluster: i.GetCluster(), Text: text + "; " + injection.Text(i.GetFault()),
	})
}
