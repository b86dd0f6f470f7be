package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/address"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

const (
	// leaderPatience is how long a node that leaves does without a leader. It is longer than an election.
	leaderPatience = 30 * time.Second
	// answerBudget is how long a coordinator may take to show that it leads.
	answerBudget = 3 * time.Second
	// silenceBudget is how long it may then be silent. It sends an event every second.
	silenceBudget = 15 * time.Second
	// lateReport is how long the report may take after the node's time is over.
	lateReport  = 30 * time.Second
	searchPause = time.Second
)

func newLeaveCommand(o *operator) *cobra.Command {
	var within time.Duration
	var file string
	c := &cobra.Command{
		Use:   "leave --within TIME",
		Short: "Save the clusters of this node before it goes",
		Long: `Drain this node with its agent's certificate, which can drain no other. The unit
fermata-shutdown.service does that at each shutdown. Let your script do it when
a cloud gives notice. The node is cordoned until "fermata node return", unless
it has a cordon already, which stays.

` + withinText + `
The exit status is then 6 (busy).`,
		Example: "  fermata node leave --within 110s --yes",
		Args:    cobra.NoArgs,
		PreRunE: func(c *cobra.Command, _ []string) error {
			if !c.Flags().Changed("within") {
				return app.Usagef("--within is missing: say how long the node has left, such as 2m")
			}
			return checkWithin(within)
		},
		RunE: func(c *cobra.Command, _ []string) error {
			o.Env.OnInterrupt("no further cluster is saved, and the node stays cordoned")
			s, err := readSelf(file)
			if err == nil {
				err = o.leave(c.Context(), s, time.Now().Add(within))
			}
			return verb.Attempt("leave", app.Cause(c.Context(), err))
		},
	}
	c.Flags().DurationVar(&within, "within", 0, "`time` until this node is gone, such as 2m")
	addConfigFlag(c, &file)
	return o.Confirms(o.Follows(c), func([]string) string {
		return "this stops every cluster that has guests on this node"
	})
}

// leave repeats its request if the leader is lost. The next one reports the clusters that are waiting already.
func (o *operator) leave(ctx context.Context, s self, deadline time.Time) error {
	ctx, cancel := context.WithDeadline(ctx, deadline.Add(lateReport))
	defer cancel()
	var event *api.Event
	led := time.Now() // when a leader was last heard
	giveUp := func(error) bool { return time.Since(led) > leaderPatience || time.Now().After(deadline) }
	err := s.callLeader(ctx, giveUp, func(registry api.RegistryClient) (err error) {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		silent := time.AfterFunc(answerBudget, func() { cancel(errSilent) })
		defer silent.Stop()
		event, err = o.Follow(ctx, func(ctx context.Context) (events, error) {
			stream, err := registry.Leave(ctx, &api.LeaveRequest{Node: s.name, WithinMs: millisUntil(deadline)})
			return heard{stream, func() { silent.Reset(silenceBudget); led = time.Now() }}, err
		})
		if err != nil && errors.Is(context.Cause(ctx), errSilent) {
			return errSilent
		}
		return err
	})
	if err == nil && event.GetDrain() == nil {
		err = verb.WrongResult(event)
	}
	if err != nil {
		return fault.WithHint(err, "the clusters of this node may not have been saved")
	}
	return cmp.Or(o.Print(view.OfDrain(event.GetDrain())), problemOf(event.GetDrain()))
}

var errSilent = fault.New(fault.Unavailable, "it does not answer")

// heard is a stream that reports each event, and leaves out the leader's heartbeats.
type heard struct {
	events
	note func()
}

func (h heard) Recv() (*api.Event, error) {
	for {
		e, err := h.events.Recv()
		if err != nil {
			return nil, err
		}
		if h.note(); proto.Size(e) > 0 {
			return e, nil
		}
	}
}

func newReturnCommand(o *operator) *cobra.Command {
	var file string
	c := &cobra.Command{
		Use:   "return",
		Short: "Lift the cordon with which this node has left",
		Long: `Lift the cordon of "fermata node leave", and no other. Clusters that are waiting
for this node then go on. The command waits until a coordinator leads. The unit
fermata-shutdown.service runs it after each boot.`,
		Example: "  fermata node return",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			s, err := readSelf(file)
			if err == nil {
				err = o.comeBack(c.Context(), s)
			}
			return verb.Attempt("return", app.Cause(c.Context(), err))
		},
	}
	addConfigFlag(c, &file)
	return o.Reads(c)
}

func (o *operator) comeBack(ctx context.Context, s self) error {
	said := false
	never := func(err error) bool {
		if !said {
			o.Env.Notice("waiting for a coordinator: %v", err)
		}
		said = true
		return false
	}
	var reply *api.ReturnReply
	err := s.callLeader(ctx, never, func(registry api.RegistryClient) (err error) {
		ctx, cancel := context.WithTimeout(ctx, answerBudget)
		defer cancel()
		reply, err = registry.Return(ctx, &api.ReturnRequest{Node: s.name})
		return err
	})
	if err != nil && fault.ClassOf(err) != fault.NotFound { // a node that has never registered has no cordon
		return err
	}
	return o.Print(view.Returned{Node: s.name, Cordon: reply.GetCordon()})
}

func addConfigFlag(c *cobra.Command, file *string) {
	c.Flags().StringVar(file, "config", config.AgentPath, "configuration `FILE` of this node's\nagent")
}

// self is this node, as its agent presents it to the coordinators.
type self struct {
	name         string
	coordinators []string
	credentials  grpc.DialOption
}

func readSelf(file string) (self, error) {
	var f config.Agent
	if err := config.Read(file, &f); err != nil {
		return self{}, err
	}
	s := self{f.Name, f.Coordinators, grpc.WithTransportCredentials(insecure.NewCredentials())}
	if !f.Plaintext {
		files := f.Files()
		id, err := identity.Load(files.Cert, files.Key, files.CA)
		if err != nil {
			return s, fault.Wrap(fault.Denied, err, "load the agent's certificate")
		}
		s.name, s.credentials = cmp.Or(s.name, id.Peer().Name), id.DialOption(identity.RoleCoordinator, "")
	}
	if s.name == "" || len(s.coordinators) == 0 {
		return s, fault.New(fault.Invalid, "%s: name or coordinators is missing", file)
	}
	return s, nil
}

// callLeader tries call with one coordinator after the other, until one leads. After each turn, it asks giveUp.
func (s self) callLeader(ctx context.Context, giveUp func(error) bool, call func(api.RegistryClient) error) error {
	return wait.Until(ctx, searchPause, func() (bool, error) {
		var errs []error
		hopeless := true
		for _, addr := range s.coordinators {
			err := s.call(addr, call)
			switch fault.ClassOf(err) {
			case fault.Unavailable, fault.Unknown, fault.Stale, fault.Deadline, fault.Aborted:
				hopeless = false
			case fault.Invalid: // it may be a standby that is too old for the call
			default:
				return true, err
			}
			errs = append(errs, fmt.Errorf("coordinator %s: %w", addr, err))
		}
		if err := errors.Join(errs...); hopeless || ctx.Err() != nil || giveUp(err) {
			return true, err
		}
		return false, nil
	})
}

func (s self) call(addr string, call func(api.RegistryClient) error) error {
	options := append(faultgrpc.DialOptions(), s.credentials, address.DialOption(addr))
	conn, err := grpc.NewClient(address.Target, options...)
	if err != nil {
		return fault.Wrap(fault.Invalid, err, "coordinator %s", addr)
	}
	defer func() { _ = conn.Close() }() // its call has ended
	return call(api.NewRegistryClient(conn))
}
