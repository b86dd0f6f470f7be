package incarnate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fermata/coordinator/assign"
	"fermata/coordinator/deploy"
	"fermata/coordinator/inventory"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const (
	// maxPlans bounds the plans that are checked for one checkpoint. If the fault lies with the specification, every
	// node of the site would refuse.
	maxPlans = 16
	// maxCreations bounds the plans whose guests are created. Each may load all their memory.
	maxCreations = 4
	// maxNamed bounds the nodes that are named for one reason.
	maxNamed = 32
	// maxReasons bounds the reasons of all nodes, in bytes. The API cuts an error off after 2 KiB.
	maxReasons = 1700
)

// Planner returns a plan for the same guests, which avoids what nodes have refused if it can.
type Planner func(context.Context, assign.Refusals) (*Plan, error)

// Negotiate is Check, but if nodes refuse their parts, it checks the plans that another returns. It ends when a plan is
// accepted, or would offer a node what that has refused. On success the accepted plan is the latest one, and its Notes
// say why the others were not.
//
// On error: the class is corrupt if the checkpoint is damaged, and otherwise that of the first check.
func (r *Raise) Negotiate(ctx context.Context, plan *Plan, another Planner) error {
	_, err := r.negotiate(ctx, &negotiation{another: another, refused: assign.Refusals{}}, plan)
	return err
}

func (r *Raise) negotiate(ctx context.Context, n *negotiation, plan *Plan) (*Plan, error) {
	for {
		err := r.Check(ctx, *plan)
		if err == nil {
			if n.plans > 0 {
				r.Logger.Warn("guests were placed again", "cluster", r.Into, "refusals", n.summary("; "))
			}
			return plan, nil
		}
		own := r.refusals(ctx, *plan, err)
		if ctx.Err() != nil || own == nil {
			return nil, n.endedBy(err)
		}
		if n.add(plan.Parts, own, err); n.plans >= maxPlans {
			return nil, n.givenUp()
		}
		if plan, err = n.next(ctx); err != nil {
			return nil, err
		}
	}
}

// Insist is Run, but if a node refuses to create its guests, it ends all guests of the attempt, and runs a plan that it
// negotiates. That does not count as a further automatic restart.
//
// On error: if it finds no such plan, the class is as for Negotiate.
func (r *Raise) Insist(ctx context.Context, plan *Plan, another Planner) (Result, error) {
	n := &negotiation{another: another, refused: assign.Refusals{}}
	for creations := 1; ; creations++ {
		up, err := r.Run(ctx, *plan)
		if r.Replaces() && r.phase == Touched { // as in Run
			ctx = r.Term.Context()
		}
		own := r.creationRefusal(ctx, *plan, err)
		// In a rollback, the node may also have old guests, which must not run beside their successors.
		if own == nil || r.Discard(*plan) != nil {
			return up, err
		}
		if n.add(plan.Parts, own, err); creations == maxCreations {
			return Result{}, n.givenUp()
		}
		if plan, err = n.next(ctx); err == nil {
			plan, err = r.negotiate(ctx, n, plan)
		}
		if err != nil {
			return Result{}, err
		}
	}
}

// creationRefusal is like refusals, for the error of Run. A node that is silent may have created its guests.
func (r *Raise) creationRefusal(ctx context.Context, plan Plan, err error) (own []error) {
	var create *deploy.CreateError
	if ctx.Err() != nil || !errors.As(err, &create) {
		return nil
	}
	switch fault.ClassOf(create) {
	case fault.Unknown, fault.Stale, fault.Corrupt:
		return nil
	case fault.Unavailable:
		if _, silent := r.Deployer.Status(ctx, plan.Parts[create.Part].Node); silent != nil {
			return nil
		}
	}
	own = make([]error, len(plan.Parts))
	own[create.Part] = create
	return own
}

// refusals returns the errors of a check that may concern only the nodes that have returned them, in the order of the
// parts. It returns nil if other nodes would not help. The class tells little: a file that one node lacks is as invalid
// as one that exists nowhere.
func (r *Raise) refusals(ctx context.Context, plan Plan, err error) (own []error) {
	var check *deploy.CheckError
	if !errors.As(err, &check) {
		return nil
	}
	for i, err := range check.ByPart {
		switch class := fault.ClassOf(err); {
		case class == fault.Unknown, class == fault.Stale:
			return nil
		case class == fault.Unavailable && r.strands(ctx, plan.Parts[i].Node):
			return nil
		case class == fault.Corrupt && own == nil: // the first error gives its class to all
			return nil
		case class == fault.Corrupt, class == fault.None: // the next check finds that damage again
		default:
			if own == nil {
				own = make([]error, len(plan.Parts))
			}
			own[i] = err
		}
	}
	return own
}

// strands reports whether guests of the cluster may run on a node whose agent has fallen silent. Nobody could end them,
// so without fencing they would run beside their successors.
func (r *Raise) strands(ctx context.Context, node deploy.Node) bool {
	if !slices.ContainsFunc(inventory.Nodes{r.Seen.Find(node.Name)}.Guests(r.Into), MayRun) {
		return false
	}
	_, err := r.Deployer.Status(ctx, node)
	return err != nil
}

// negotiation holds what the nodes have answered so far.
type negotiation struct {
	another Planner
	refused assign.Refusals
	plans   int   // that have been refused
	first   error // of the first of them
	reasons []*reason
}

// reason is what one or more nodes have said.
type reason struct {
	text    string // as the first of them has put it
	pattern string // the same without its name
	nodes   []string
}

// add notes a plan that has failed with the error all. The parts whose own error is not nil have been refused.
func (n *negotiation) add(parts []deploy.Part, errs []error, all error) {
	if n.plans++; n.first == nil {
		n.first = all
	}
	for i, err := range errs {
		if err == nil {
			continue
		}
		n.refused.Add(parts[i])
		node, said := parts[i].Node.Name, text.OneLine(err)
		pattern := strings.ReplaceAll(said, "node "+node, "node")
		switch at := slices.IndexFunc(n.reasons, func(r *reason) bool { return r.pattern == pattern }); {
		case at < 0:
			n.reasons = append(n.reasons, &reason{text: said, pattern: pattern, nodes: []string{node}})
		case !slices.Contains(n.reasons[at].nodes, node):
			n.reasons[at].nodes = append(n.reasons[at].nodes, node)
		}
	}
}

// next returns a plan that offers no node what that has refused.
func (n *negotiation) next(ctx context.Context) (*Plan, error) {
	plan, err := n.another(ctx, n.refused)
	switch {
	case err != nil:
		return nil, n.endedBy(err)
	case !slices.ContainsFunc(plan.Parts, n.refused.Covers):
		plan.Notes = append(plan.Notes, "guests were placed again: "+n.summary("; "))
		return plan, nil
	case n.plans == 1:
		return nil, n.first
	}
	return nil, n.failure("no other node can take these guests")
}

func (n *negotiation) givenUp() error {
	return n.failure(fmt.Sprintf("gave up after %d placements; name other nodes, or cordon these", n.plans))
}

// summary gives each reason once, with its nodes.
func (n *negotiation) summary(separator string) string {
	var lines []string
	for _, r := range n.reasons {
		line, others := r.text, r.nodes[1:]
		if more := len(others) - maxNamed; more > 0 {
			line += fmt.Sprintf(" (likewise on %s and %d more)", strings.Join(others[:maxNamed], ", "), more)
		} else if len(others) > 0 {
			line += fmt.Sprintf(" (likewise on %s)", strings.Join(others, ", "))
		}
		lines = append(lines, line)
	}
	return text.Clip(strings.Join(lines, separator), maxReasons)
}

// endedBy returns the error for a negotiation that something other than a refusal has ended.
func (n *negotiation) endedBy(err error) error {
	if n.first == nil || fault.ClassOf(err) == fault.Corrupt {
		return err
	}
	return n.failure("with other nodes: " + text.OneLine(err))
}

// failure returns an error with all reasons and a last line. It wraps that of the first plan.
func (n *negotiation) failure(last string) error {
	return &refusedError{text: n.summary("\n") + "\n" + last, first: n.first}
}

type refusedError struct {
	text  string
	first error
}

func (e *refusedError) Error() string { return e.text }

func (e *refusedError) Unwrap() error { return e.first }
