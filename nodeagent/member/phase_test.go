package member

import (
	"context"
	"testing"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/tier"
	"fermata/nodeagent/wire"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// brokenPlane is a data plane that cannot send markers.
type brokenPlane struct{ dataplane.Plane }

func (brokenPlane) SendMarkers(context.Context, string, uint64) error { return fabric.ErrClosed }

// preparedWorker returns a worker that has prepared round 2 of a cluster without guests.
func preparedWorker() *worker {
	r := &Rounds{
		node:    &Node{Host: guest.NewHost(guest.Config{Log: hclog.NewNullLogger()}), Wire: &wire.Wire{Plane: brokenPlane{}}, Tier: &tier.Store{}},
		cluster: &guest.Cluster{Name: "c"}, stopped: make(chan struct{}),
	}
	close(r.stopped) // no state machine takes the events
	w := newWorker(r)
	w.session = &session{node: r.node, cluster: r.cluster, epoch: 2, endCut: func() {}}
	w.phase = preparedSession{w.session}
	return w
}

// TestWorker_RefusesActionsOutOfOrder also checks that the guests can be resumed after a refusal.
func TestWorker_RefusesActionsOutOfOrder(t *testing.T) {
	type action struct {
		kind  round.ActionKind
		epoch round.Epoch
		want  fault.Class
	}
	cut, resume := action{round.CutGuests, 2, fault.None}, action{round.ResumeGuests, 2, fault.None}
	for name, actions := range map[string][]action{
		"stop before drain":      {{round.StopGuests, 2, fault.Internal}},
		"save before stop":       {{round.GateAndDrain, 2, fault.None}, {round.SaveState, 2, fault.Internal}},
		"markers before cut":     {{round.SendMarkers, 2, fault.Internal}},
		"second cut":             {cut, {round.CutGuests, 2, fault.Internal}},
		"another round":          {{round.CutGuests, 3, fault.Internal}},
		"record after failure":   {cut, {round.SendMarkers, 2, fault.Aborted}, {round.RecordChannels, 2, fault.Internal}},
		"persist without record": {cut, resume, {round.StartPersist, 2, fault.Internal}},
	} {
		t.Run(name, func(t *testing.T) {
			w := preparedWorker()
			for _, a := range append(actions, resume) {
				err := w.do(t.Context(), t.Context(), round.Action{Kind: a.kind, Round: round.ID{Cluster: "c", Epoch: a.epoch}})
				if fault.ClassOf(err) != a.want {
					t.Fatalf("%s: error = %v, want class %v", a.kind, err, a.want)
				}
			}
		})
	}
}
