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
	// maxNamed bounds the nodes that are named for one reason.
	maxNamed = 32
	// maxReasons bounds the reasons of all nodes, in bytes. The API cuts an error off after 2 KiB.
	maxReasons = 1700
)

// Negotiate is Check, but if nodes refuse their parts, it checks the plans that another returns. It ends when a plan is
// accepted, or would offer a node what that has refused. On success the accepted plan is the latest one, and its Notes
// say why the others were not.
//
// On error: the class is corrupt if the checkpoint is damaged, and otherwise that of the first check.
func (r *Raise) Negotiate(ctx context.Context, plan *Plan, another func(assign.Refusals) (*Plan, error)) error {
	n := negotiation{refused: assign.Refusals{}}
	for plans := 1; ; plans++ {
		err := r.Check(ctx, *plan)
		if err == nil {
			if plans > 1 {
				r.Logger.Warn("guests were placed again", "cluster", r.Into, "refusals", n.summary("; "))
			}
			return nil
		}
		own := r.refusals(ctx, *plan, err)
		if ctx.Err() != nil || own == nil {
			return n.endedBy(err)
		}
		if n.first == nil {
			n.first = err
		}
		if n.add(plan.Parts, own); plans == maxPlans {
			return n.failure(fmt.Sprintf("gave up after %d placements; name other nodes, or cordon these", plans))
		}
		if plan, err = another(n.refused); err != nil {
			return n.endedBy(err)
		}
		if slices.ContainsFunc(plan.Parts, n.refused.Covers) {
			if plans == 1 {
				return n.first
			}
			return n.failure("no other node can take these guests")
		}
		plan.Notes = append(plan.Notes, "guests were placed again: "+n.summary("; "))
	}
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
	refused assign.Refusals
	first   error // of the first check
	reasons []*reason
}

// reason is what one or more nodes have said.
type reason struct {
	text    string // as the first of them has put it
	pattern string // the same without its name
	nodes   []string
}

// add notes the parts whose error is not nil as refused.
func (n *negotiation) add(parts []deploy.Part, errs []error) {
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

// failure returns an error with all reasons and a last line. It wraps that of the first check.
func (n *negotiation) failure(last string) error {
	return &refusedError{text: n.summary("\n") + "\n" + last, first: n.first}
}

type refusedError struct {
	text  string
	first error
}

func (e *refusedError) Error() string { return e.text }

func (e *refusedError) Unwrap() error { return e.first }
