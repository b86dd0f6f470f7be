package incarnate

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"fermata/coordinator/deploy"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/text"
)

// clear returns when the guests of earlier incarnations are ended or fenced. It leads to the phase Touched.
func (r *Raise) clear(ctx context.Context, plan Plan) error {
	if err := failpoint.Inject(ctx, failpoint.CoordinatorAfterRecord); err != nil {
		return err
	}
	if r.phase != Touched {
		if err := r.advance(ctx, plan, Touched); err != nil {
			return err
		}
	}
	unended, err := r.destroy(ctx, plan)
	if err != nil {
		return err
	}
	if err := r.outwait(ctx, unended); err != nil {
		return err
	}
	return failpoint.Inject(ctx, failpoint.CoordinatorAfterDestroy)
}

// destroy ends the guests that an earlier incarnation of the cluster may have left, on every
// node that answers. It must succeed on the nodes that will run new guests. On other nodes
// a failure is only noted, because agents refuse frames from an older incarnation. destroy
// returns these nodes. It leaves out nodes that end the guests as they create the new ones. No new
// guest runs before all nodes have done that.
func (r *Raise) destroy(ctx context.Context, plan Plan) (unended []string, err error) {
	r.step(deploy.StepDestroy)
	var needed, others []deploy.Node
	for _, v := range r.Seen.Usable() {
		i := slices.IndexFunc(plan.Parts, func(part deploy.Part) bool { return part.Node.Name == v.Info.GetName() })
		if i >= 0 {
			if !plan.Parts[i].Replaces(r.incarnation) {
				needed = append(needed, v.Place())
			}
		} else if len(inventory.Nodes{v}.Guests(r.Into)) > 0 || !store.IsJobCluster(r.Into) && v.Info.GetCordon() == "" {
			// A site has many jobs, and a cordoned node may be gone in a moment.
			others = append(others, v.Place())
		}
	}
	var failed []error
	rest := make(chan struct{})
	go func() {
		defer close(rest)
		failed = r.Deployer.DestroyEach(ctx, r.incarnation, others)
	}()
	err = r.Deployer.Destroy(ctx, r.incarnation, needed)
	<-rest
	for i, err := range failed {
		if err != nil {
			r.left(others[i].Name, text.OneLine(err))
			unended = append(unended, others[i].Name)
		}
	}
	return unended, err
}

// noteUnreachable notes the nodes that do not answer and may still run guests of an earlier
// incarnation. It sends them nothing: a call that arrived late would end guests of the new
// incarnation.
func (r *Raise) noteUnreachable(before store.Cluster) {
	for _, v := range r.Seen {
		if v.Answered {
			continue
		}
		var names []string
		if life.MayHaveGuests(before) {
			names = before.GuestsOn(v.Info.GetName())
		}
		for _, g := range v.Info.GetGuests() { // as last registered
			if g.GetCluster() == r.Into && MayRun(g) {
				names = append(names, g.GetName())
			}
		}
		slices.Sort(names)
		if names = slices.Compact(names); len(names) > 0 {
			r.left(v.Info.GetName(), fmt.Sprintf(
				"it %s; guests %s of the earlier incarnation may keep running there until its agent registers and ends them",
				v.Silence(), strings.Join(names, ", ")))
		}
	}
}

// left notes that guests of an earlier incarnation may remain on a node.
func (r *Raise) left(node, reason string) {
	r.NotEnded = append(r.NotEnded, fmt.Sprintf("node %s: %s", node, reason))
	r.Logger.Warn("guests of an earlier incarnation may remain on a node",
		"cluster", r.Into, "node", node, "reason", reason)
	r.Progress(&api.Event{
		Step: deploy.StepDestroy, Node: node, Text: "guests of the earlier incarnation may remain: " + reason,
	})
}
