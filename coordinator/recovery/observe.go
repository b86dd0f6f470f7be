package recovery

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// Failure is the difference between the desired and the observed state of a cluster. The zero value says
// that there is none.
type Failure struct {
	Causes spec.Causes
	Text   string
	Down   bool // a start or restart has failed, and has left no guests; this matches every cause
	// Suspected are those of Causes that rest only on a node's report of damage to the memory that guests wait for.
	Suspected spec.Causes
}

var causes = map[api.GuestEnding]spec.Causes{
	api.GuestEnding_GUEST_ENDING_PANICKED: spec.GuestPanicked,
	api.GuestEnding_GUEST_ENDING_HUNG:     spec.GuestHung,
}

// Observe returns the failure of a cluster that is not being started or stopped. lost returns an error for
// a node that is lost. sure is false if a guest is missing from the registration of its node, which may
// be older than the guest: the caller should then ask the nodes.
func Observe(c store.Cluster, nodes inventory.Nodes, lost func(node string) error) (f Failure, sure bool) {
	switch {
	case !c.ShouldRun():
		return Failure{}, true
	case !life.Of(c).Up():
		return Failure{Causes: spec.AllCauses, Text: "the cluster is down: " + c.Reason, Down: true}, true
	}
	var texts []string
	add := func(cause spec.Causes, format string, args ...any) {
		f.Causes |= cause
		if text := fmt.Sprintf(format, args...); !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}
	sure = true
	var certain spec.Causes
	for _, name := range slices.Sorted(maps.Keys(c.Assignments)) {
		node := c.Assignments[name]
		v := nodes.Find(node)
		g := find(c, v, name)
		switch {
		case g.GetEnding() == api.GuestEnding_GUEST_ENDING_POWERED_OFF:
		case v == nil || lost(node) != nil:
			add(spec.NodeLost, "node %s is lost", node)
		case g == nil && v.Answered:
			add(spec.GuestExited, "guest %s no longer exists on node %s", name, node)
		case g == nil:
			sure = false
		case g.GetState() == api.GuestState_GUEST_STATE_DEAD || causes[g.GetEnding()] != 0:
			add(cmp.Or(causes[g.GetEnding()], spec.GuestExited), "guest %s on node %s: %s", name, node, g.GetReason())
			if m := g.GetMemory(); g.GetState() == api.GuestState_GUEST_STATE_DEAD || !m.GetWaiting() || !m.GetDamaged() {
				certain |= causes[g.GetEnding()]
			}
		}
	}
	f.Suspected = f.Causes & spec.GuestHung &^ certain
	f.Text = strings.Join(texts, "; ")
	return f, sure
}

// find returns a guest of the cluster's present incarnation as its node describes it, or nil.
func find(c store.Cluster, v *inventory.Node, name string) *api.GuestStatus {
	if v == nil {
		return nil
	}
	for _, g := range v.Info.GetGuests() {
		if g.GetCluster() == c.Name && g.GetName() == name && !inventory.IsSuperseded(c, g) {
			return g
		}
	}
	return nil
}
