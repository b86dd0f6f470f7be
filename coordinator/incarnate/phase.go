package incarnate

import (
	"context"
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fencing"
)

// Phase is how far a Raise has come, as far as the store knows. It never decreases, not even for a further attempt.
type Phase int

// The phases, in their order.
const (
	Planning Phase = iota // nothing is stored, and nothing has changed
	Recorded              // the operation is stored, and the cluster's record names the new incarnation
	Touched               // guests of earlier incarnations may have been ended, and new ones may exist
)

// Intent is what a Raise stores with its operation, in the field Phase of store.Operation.
type Intent struct {
	Epoch      uint64          `json:"epoch"`                // of the incarnation that begins
	Checkpoint uint64          `json:"checkpoint,omitempty"` // epoch of Plan.From
	Branch     bool            `json:"branch,omitempty"`     // Plan.From belongs to another cluster
	Oldest     uint64          `json:"oldest,omitempty"`
	FallsBack  bool            `json:"falls_back,omitempty"`
	AnyVendor  bool            `json:"any_cpu_vendor,omitempty"`
	Request    json.RawMessage `json:"request"` // as protobuf JSON
	Before     *Former         `json:"before,omitempty"`
	Touched    bool            `json:"touched"` // the phase is Touched, and otherwise Recorded
}

// IntentOf decodes the intent of an operation, and its request.
func IntentOf(op store.Operation, request Request) (Intent, error) {
	var in Intent
	err := json.Unmarshal(op.Phase, &in)
	if err == nil {
		err = protojson.Unmarshal(in.Request, request)
	}
	if err != nil {
		return in, fault.Wrap(fault.Corrupt, err, "record of operation %s", op.ID)
	}
	return in, nil
}

// IsBranch reports whether an operation starts a checkpoint of another cluster.
func IsBranch(op store.Operation) bool {
	var in Intent
	return json.Unmarshal(op.Phase, &in) == nil && in.Branch
}

// Former holds the fields of a cluster's record that a Raise changes when it is recorded.
type Former struct {
	State       api.ClusterState  `json:"state"`
	Reason      string            `json:"reason,omitempty"`
	Assignments map[string]string `json:"assignments,omitempty"`
	Since       uint64            `json:"life,omitempty"`
	Fencing     fencing.Policy    `json:"fencing,omitempty"`
	Lineage     store.Lineage     `json:"lineage,omitzero"`
	Reliability store.Reliability `json:"reliability,omitzero"`
}

func formerOf(c store.Cluster) *Former {
	f := Former(life.Undoing(c))
	return &f
}

// record stores what the latest attempt is about to do.
func (r *Raise) record(ctx context.Context, plan Plan) error {
	change := func(c *store.Cluster) error { return r.replace(c, plan) }
	if r.phase != Planning {
		if err := r.advance(ctx, plan, r.phase); err != nil {
			return err
		}
		return r.Term.Surely(ctx, func(ctx context.Context) error {
			return r.Store.UpdateCluster(ctx, r.Term.Fence(), r.Into, change)
		})
	}
	intent, err := r.intent(plan, Recorded)
	if err != nil {
		return err
	}
	asker := history.Current(ctx)
	r.op, err = r.Term.Begin(ctx, store.Operation{
		ID: asker.ID, By: asker.By, Kind: r.Kind, Cluster: r.Into, Epoch: r.incarnation.Epoch, Phase: intent,
	}, change)
	if err == nil {
		r.phase = Recorded
	}
	return err
}

// replace changes the record of the cluster to that of the latest attempt. From then on, the nodes no longer
// get leases for guests of earlier incarnations.
func (r *Raise) replace(c *store.Cluster, plan Plan) (err error) {
	if c.Spec, err = spec.WithPoliciesOf(c.Spec, plan.Spec); err != nil {
		return err
	}
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return err
	}
	r.incarnation.Fencing = s.Policies.Fencing()
	next := store.Successor{
		Epoch: r.incarnation.Epoch, Assignments: plan.Where, Fencing: r.incarnation.Fencing,
		Attempt: r.Automatic && r.phase == Planning,
	}
	if !r.branches(plan) { // a lineage has only the cluster's own epochs
		next.Checkpoint = plan.From.Epoch
	} else {
		next.Branched = plan.From.String()
	}
	return life.Change(life.BeginRaise{Next: next, Ran: !r.unreleased, At: r.Clock.Now()})(c)
}

// branches reports whether the guests of a plan come from a checkpoint of another cluster.
func (r *Raise) branches(plan Plan) bool { return plan.From.Epoch != 0 && plan.From.Cluster != r.Into }

// advance stores a phase, and enters it.
func (r *Raise) advance(ctx context.Context, plan Plan, to Phase) error {
	intent, err := r.intent(plan, to)
	if err != nil {
		return err
	}
	err = r.Term.Surely(ctx, func(ctx context.Context) error {
		return r.Store.AdvanceOperation(ctx, r.Term.Fence(), r.Into, r.op, intent)
	})
	if err != nil {
		return fmt.Errorf("record %s: %w", r.Kind, err)
	}
	r.phase = to
	return nil
}

func (r *Raise) intent(plan Plan, phase Phase) ([]byte, error) {
	// A successor of an earlier version would refuse these fields. The ID of the operation contains the first, and the
	// intent has the second.
	stored := proto.Clone(r.Request).ProtoReflect()
	for _, name := range []protoreflect.Name{"request_id", "any_cpu_vendor"} {
		if field := stored.Descriptor().Fields().ByName(name); field != nil {
			stored.Clear(field)
		}
	}
	request, err := protojson.Marshal(stored.Interface())
	if err != nil {
		return nil, fault.Wrap(fault.Internal, err, "encode the request")
	}
	intent, err := json.Marshal(Intent{
		Epoch: r.incarnation.Epoch, Checkpoint: plan.From.Epoch, Oldest: plan.Oldest, Request: request,
		Branch: r.branches(plan), Before: r.before, Touched: phase == Touched, FallsBack: r.FallsBack,
		AnyVendor: r.AnyVendor,
	})
	if err != nil {
		return nil, fault.Wrap(fault.Internal, err, "encode the intent")
	}
	return intent, nil
}
