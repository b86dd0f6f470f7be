package inventory

import (
	"context"
	"fmt"
	"slices"

	"fermata/coordinator/history"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// trouble is something that a node reports about a guest or a cluster, and that belongs into the history
// once.
type trouble struct {
	kind, cluster, guest string
	epoch                uint64
	serial               uint64 // grows if the trouble comes again in the same incarnation
}

// isAmong reports whether t, or a later trouble like it, is one of others.
func (t trouble) isAmong(others []trouble) bool {
	return slices.ContainsFunc(others, func(o trouble) bool {
		o.serial = min(o.serial, t.serial)
		return o == t
	})
}

var endingKinds = map[api.GuestEnding]string{
	api.GuestEnding_GUEST_ENDING_POWERED_OFF: history.GuestPoweredOff,
	api.GuestEnding_GUEST_ENDING_PANICKED:    history.GuestPanicked,
	api.GuestEnding_GUEST_ENDING_HUNG:        history.GuestHung,
}

// troublesOf returns the troubles of a node, and a text for each. It leaves out those with invalid names.
func troublesOf(info *api.NodeInfo) (all []trouble, texts []string) {
	add := func(t trouble, text string) {
		if store.CheckName("cluster", t.cluster) == nil && (t.guest == "" || store.CheckName("guest", t.guest) == nil) {
			all, texts = append(all, t), append(texts, text)
		}
	}
	for _, g := range info.GetGuests() {
		if r := g.GetResets(); r.GetCount() > 0 {
			add(trouble{history.GuestReset, g.GetCluster(), g.GetName(), g.GetEpoch(), resetSerial(r)}, resetText(r))
		}
		kind, ended := endingKinds[g.GetEnding()]
		if !ended && g.GetState() == api.GuestState_GUEST_STATE_DEAD {
			kind, ended = history.GuestExited, true
		}
		if ended {
			add(trouble{kind, g.GetCluster(), g.GetName(), g.GetEpoch(), 0}, g.GetReason())
		} else if g.GetMemory().GetWaiting() || g.GetAwaitsImage() {
			add(trouble{history.GuestWaiting, g.GetCluster(), g.GetName(), g.GetEpoch(), 0}, g.GetReason())
		}
	}
	for _, cluster := range info.GetIsolated() {
		add(trouble{kind: history.Fenced, cluster: cluster}, "the node has isolated its guests, because their lease had expired")
	}
	return all, texts
}

// Inherit reads what the nodes have reported to earlier leaders, so that it is not recorded again. Call it
// before the first registration.
func (r *Registry) Inherit(ctx context.Context) error {
	var infos []*api.NodeInfo
	err := r.cfg.Term.Surely(ctx, func(ctx context.Context) (err error) {
		infos, err = r.cfg.Store.Nodes(ctx)
		return err
	})
	if ctx.Err() != nil {
		return fmt.Errorf("list nodes: %w", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, info := range infos { // none if a record is damaged; the node's next registration repairs it
		r.troubles[info.GetName()], _ = troublesOf(info)
		r.reported[info.GetName()] = info
	}
	return nil
}

// noteEndings records the ends of guests that a query has seen before their node has registered them. A
// restart may remove these guests first.
func (r *Registry) noteEndings(info *api.NodeInfo) {
	now, texts := troublesOf(info)
	r.mu.Lock()
	recorded := r.recorded(info.GetName())
	r.queried[info.GetName()] = slices.DeleteFunc(slices.Clone(now), func(t trouble) bool { return t.guest == "" })
	r.mu.Unlock()
	for i, t := range now {
		if t.guest != "" && !t.isAmong(recorded) {
			r.record(info, t, texts[i])
		}
	}
}

// noteTroubles records the troubles in a registration that are new. Supervisors read registrations, so it also
// tells them of troubles that a query has seen before.
func (r *Registry) noteTroubles(info *api.NodeInfo) {
	now, texts := troublesOf(info)
	r.mu.Lock()
	before, recorded := r.troubles[info.GetName()], r.recorded(info.GetName())
	r.troubles[info.GetName()] = now
	r.queried[info.GetName()] = slices.DeleteFunc(r.queried[info.GetName()], func(t trouble) bool { return slices.Contains(now, t) })
	r.mu.Unlock()
	for i, t := range now {
		if !t.isAmong(recorded) {
			r.record(info, t, texts[i])
		}
		if !slices.Contains(before, t) {
			r.tell(t.cluster)
		}
	}
	for _, t := range before {
		if !slices.Contains(now, t) {
			r.tell(t.cluster)
		}
	}
}

// recorded returns the present troubles of a node that are in the history.
//
// Preconditions: mu is held.
func (r *Registry) recorded(node string) []trouble {
	return slices.Concat(r.troubles[node], r.queried[node])
}

func (r *Registry) record(info *api.NodeInfo, t trouble, text string) {
	r.cfg.History.Record(&api.HistoryEntry{Kind: t.kind, Cluster: t.cluster, Node: info.GetName(), Guest: t.guest, Text: text})
}
