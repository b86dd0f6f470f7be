package node

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

const (
	// leaderPatience is how long a node that leaves does without a leader. It is longer than an election.
	leaderPatience = 30 * time.Second
	// answerBudget is how long a coordinator may take to show that it leads.
	answerBudget = 3 * time.Second
	// silenceBudget is how long it may then be silent. It sends an event every second.
	silenceBudget = 15 * time.Second
	// lateReport is how long the report may take after the node's time is over.
	lateReport = 30 * time.Second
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
		event, err = o.Follow(ctx, func(ctx context.Context) (remote.Events, error) {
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
	remote.Events
	note func()
}

func (h heard) Recv() (*api.Event, error) {
	for {
		e, err := h.Events.Recv()
		if err != nil {
			return nil, err
		}
		if h.note(); proto.Size(e) > 0 {
			return e, nil
		}
	}
}
