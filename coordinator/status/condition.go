package status

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// condition returns the state of a cluster that was started and not stopped, as reported by
// the nodes that answered. If some guests do not run, it also returns the reason.
func condition(guests []*api.GuestStatus, answered map[string]*api.NodeInfo) (api.ClusterState, string) {
	var ended, others []string
	state := api.ClusterState_CLUSTER_STATE_RUNNING
	for _, g := range guests {
		switch g.GetState() {
		case api.GuestState_GUEST_STATE_DEAD, api.GuestState_GUEST_STATE_ABSENT:
			ended = append(ended, endingOf(g))
			if !poweredOff(g) {
				state = api.ClusterState_CLUSTER_STATE_DEGRADED
			}
		case api.GuestState_GUEST_STATE_UNKNOWN:
			if answered[g.GetNode()] == nil {
				others = append(others, fmt.Sprintf("guest %s: node %s does not answer", g.GetName(), g.GetNode()))
				state = api.ClusterState_CLUSTER_STATE_DEGRADED
			} else if g.GetReason() != "" { // QEMU cannot stop a guest, or answer meanwhile, while a lazy disk waits
				state = api.ClusterState_CLUSTER_STATE_DEGRADED
				others = append(others, fmt.Sprintf("guest %s on node %s: %s", g.GetName(), g.GetNode(), g.GetReason()))
			} else { // a slow monitor is not yet a failure
				others = append(others, fmt.Sprintf("guest %s on node %s: its QEMU does not answer", g.GetName(), g.GetNode()))
			}
		case api.GuestState_GUEST_STATE_RUNNING:
			if g.GetReason() != "" { // it may be waiting for a lazy disk
				state = api.ClusterState_CLUSTER_STATE_DEGRADED
				others = append(others, fmt.Sprintf("guest %s on node %s: %s", g.GetName(), g.GetNode(), g.GetReason()))
			}
		case api.GuestState_GUEST_STATE_PAUSED:
			if g.GetReason() != "" { // the pause of a round has no reason
				state = api.ClusterState_CLUSTER_STATE_DEGRADED
				others = append(others, fmt.Sprintf("guest %s on node %s is paused: %s", g.GetName(), g.GetNode(), g.GetReason()))
			}
		}
	}
	if len(guests) > 0 && len(ended) == len(guests) {
		state = api.ClusterState_CLUSTER_STATE_ENDED
	}
	return state, strings.Join(append(ended, others...), "; ")
}

// endingOf describes that a guest has ended, why and when.
func endingOf(g *api.GuestStatus) string {
	text := fmt.Sprintf("guest %s on node %s has ended", g.GetName(), g.GetNode())
	switch {
	case g.GetState() == api.GuestState_GUEST_STATE_ABSENT:
		return fmt.Sprintf("guest %s no longer exists on node %s", g.GetName(), g.GetNode())
	case g.GetReason() == "":
		return text
	case g.GetEndedUnixNs() == 0:
		return fmt.Sprintf("%s (%s)", text, g.GetReason())
	default:
		return fmt.Sprintf("%s (%s at %s)", text, g.GetReason(), time.Unix(0, g.GetEndedUnixNs()).UTC().Format(time.RFC3339))
	}
}

// RefuseEnded returns an error if a guest of the cluster is known to have ended, unless it has
// powered off and others still run. It relies on the latest registrations of the nodes, because
// agents register at once when a guest ends.
func (r *Reader) RefuseEnded(ctx context.Context, c store.Cluster) error {
	infos, err := r.cfg.Store.NodesNamed(ctx, c.AssignedNodes())
	if err != nil {
		return fmt.Errorf("list nodes: %w", err)
	}
	var ended []string
	savable := 0 // of those
	for _, info := range infos {
		for _, g := range info.GetGuests() {
			current := c.Since == 0 || g.GetEpoch() == c.Since
			if g.GetCluster() == c.Name && g.GetState() == api.GuestState_GUEST_STATE_DEAD && current && c.Assignments[g.GetName()] == g.GetNode() {
				ended = append(ended, endingOf(g))
				if poweredOff(g) && slices.Contains(info.GetFeatures(), api.FeaturePoweredOff) {
					savable++
				}
			}
		}
	}
	if len(ended) == 0 || len(ended) == savable && savable < len(c.Assignments) {
		return nil
	}
	return fault.New(fault.Invalid, "%s; %s", strings.Join(ended, "; "), r.WayForward(ctx, c.Name))
}

// WayForward describes what an operator can do about a cluster whose guests have ended.
func (r *Reader) WayForward(ctx context.Context, cluster string) string {
	afresh := fmt.Sprintf("`fermata cluster stop %s` and then `fermata cluster start %s` to boot it afresh", cluster, cluster)
	if store.IsJobCluster(cluster) { // nobody else can start it
		afresh = "a new job with --fresh to boot it afresh"
	}
	newest, allLost := r.cfg.Archive.NewestOrLost(ctx, cluster)
	if newest == "" && !allLost {
		return fmt.Sprintf("its checkpoints could not be read; check the repository, then use `fermata rollback %s`, or %s",
			cluster, afresh)
	}
	if newest == "" {
		return "it has no checkpoint; use " + afresh
	}
	return fmt.Sprintf("use `fermata rollback %s` to go back to its newest checkpoint, %s, or %s", cluster, newest, afresh)
}

// Word returns the word for a cluster's state in messages.
func Word(s api.ClusterState) string { return life.Word(s) }
