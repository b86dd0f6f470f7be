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
		kind, ended := endingKinds[g.GetEnding()]
		if !ended && g.GetState() == api.GuestState_GUEST_STATE_DEAD {
			kind, ended = history.GuestExited, true
		}
		if ended {
			add(trouble{kind, g.GetCluster(), g.GetName(), g.GetEpoch()}, g.GetReason())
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
	}
	return nil
}

// outdates reports whether t is the end of a guest that a description of its node still lists. Registrations
// and answers to queries overtake each other.
func (t trouble) outdates(info *api.NodeInfo) bool {
	return slices.ContainsFunc(info.GetGuests(), func(g *api.GuestStatus) bool {
		return g.GetCluster() == t.cluster && g.GetName() == t.guest && g.GetEpoch() <= t.epoch
	})
}

// noteTroubles records the troubles of a node that are new.
func (r *Registry) noteTroubles(info *api.NodeInfo) {
	now, texts := troublesOf(info)
	r.mu.Lock()
	before := r.troubles[info.GetName()]
	for _, t := range before {
		if t.outdates(info) && !slices.Contains(now, t) {
			now, texts = append(now, t), append(texts, "")
		}
	}
	r.troubles[info.GetName()] = now
	r.mu.Unlock()
	for i, t := range now {
		if !slices.Contains(before, t) {
			r.cfg.History.Record(&api.HistoryEntry{Kind: t.kind, Cluster: t.cluster, Node: info.GetName(), Guest: t.guest, Text: texts[i]})
			r.tell(t.cluster)
		}
	}
	for _, t := range before {
		if !slices.Contains(now, t) {
			r.tell(t.cluster)
		}
	}
}
