// Package shutdown lets the guests of a cluster end their programs and power off, before the cluster is stopped.
package shutdown

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/shell"
	"fermata/coordinator/history"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

const (
	poll = 250 * time.Millisecond
	// loginsAtOnce bounds the handshakes that the coordinator relays.
	loginsAtOnce = 32
	// resumeBudget is for turning automatic checkpoints on again, even after an interrupt.
	resumeBudget = 30 * time.Second

	script = `PATH=$PATH:/usr/sbin:/sbin
[ ! -r ` + plan.Keys + ` ] || exec ` + plan.Commands + `/poweroff
exec poweroff`

	without = "without --shutdown, the guests end at once"
)

// Request says which cluster is to shut down. All fields are required.
type Request struct {
	Cluster string
	Timeout time.Duration // until all guests are off
	Notice  func(format string, args ...any)
	// Stop stops the cluster. It is called only if all guests have ended.
	Stop func(context.Context) error
}

// Do refuses a cluster with a guest that it cannot ask, before it asks any.
func (r Request) Do(ctx context.Context, op api.OperatorClient) (err error) {
	c, err := op.GetCluster(ctx, &api.GetClusterRequest{Name: r.Cluster})
	if err != nil {
		return err
	}
	guests, err := toAsk(c)
	if err != nil {
		return fault.WithHint(err, without)
	}
	if len(guests) == 0 {
		return r.Stop(ctx)
	}
	resume, err := r.pauseSchedule(ctx, op, c.GetSchedule().GetSchedule())
	if err != nil {
		return errors.Join(err, resume(true))
	}
	defer func() { err = errors.Join(err, resume(err == nil)) }()
	r.Notice("waiting up to %s for the guests to shut down", r.Timeout)
	limited, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	switch err := r.powerOff(limited, op, &guests); {
	case err == nil:
		return r.Stop(ctx)
	case ctx.Err() == nil && limited.Err() != nil:
		return fault.WithHint(fault.New(fault.Deadline, "%s did not power off in %s, so the cluster is not stopped",
			text.Clip(strings.Join(guests, ","), 200), r.Timeout), without)
	default:
		return fault.WithHint(fmt.Errorf("the cluster is not stopped: %w", err), without)
	}
}

func isOver(g *api.GuestStatus) bool {
	return g.GetState() == api.GuestState_GUEST_STATE_DEAD || g.GetState() == api.GuestState_GUEST_STATE_ABSENT
}

func toAsk(c *api.Cluster) (guests []string, _ error) {
	if c.GetState() == api.ClusterState_CLUSTER_STATE_STOPPED {
		return nil, nil
	}
	if c.GetJob() != nil {
		return nil, fault.New(fault.Invalid, "it belongs to a batch job, which would take a shutdown for its end")
	}
	s, err := spec.Stored(c.GetName(), c.GetSpecYaml())
	if err != nil {
		return nil, err
	}
	for _, g := range c.GetGuests() {
		switch hasLogin := func(in spec.Guest) bool { return in.Name == g.GetName() && s.HasLogin(in) }; {
		case isOver(g):
		case !slices.ContainsFunc(s.Guests, hasLogin):
			return nil, fault.New(fault.Invalid, "a shutdown needs a login, but guest %s lacks cloud_init or a gateway",
				g.GetName())
		case g.GetState() != api.GuestState_GUEST_STATE_RUNNING:
			return nil, fault.New(fault.Unavailable, "guest %s is paused, or its node does not answer", g.GetName())
		default:
			guests = append(guests, g.GetName())
		}
	}
	return guests, nil
}

// pauseSchedule keeps a checkpoint of guests that are off from becoming the one that a restart takes. The caller calls
// resume even after an error, because the request may have had its effect. Unless it says that no guest can still
// go off in a cluster that runs, resume only tells the user.
func (r Request) pauseSchedule(ctx context.Context, op api.OperatorClient,
	was *api.CheckpointSchedule) (resume func(safe bool) error, err error) {
	const never = "never"
	isOff := func(interval string) bool { return interval == "" || interval == never }
	if isOff(was.GetEvery()) && isOff(was.GetTransient()) {
		return func(bool) error { return nil }, nil
	}
	paused := proto.CloneOf(was)
	paused.Every, paused.Transient, paused.Trickle = never, "", ""
	again := []string{"fermata", "cluster", "policy", "set", r.Cluster}
	for _, flag := range [][]string{
		{"--every", was.GetEvery()}, {"--transient", was.GetTransient()}, {"--trickle", was.GetTrickle()},
	} {
		if !isOff(flag[1]) {
			again = append(again, flag...)
		}
	}
	remedy := "turn them on again with " + text.Shown(text.Command(again...))
	r.Notice("automatic checkpoints pause until the cluster has stopped; if this command ends earlier, %s", remedy)
	_, err = op.SetSchedule(ctx, &api.SetScheduleRequest{Cluster: r.Cluster, Schedule: paused})
	return func(safe bool) error {
		if !safe {
			r.Notice("automatic checkpoints stay off, also after a restart, because they would now save guests that "+
				"have shut down; %s", remedy)
			return nil
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resumeBudget)
		defer cancel()
		if _, err := op.SetSchedule(ctx, &api.SetScheduleRequest{Cluster: r.Cluster, Schedule: was}); err != nil {
			return fault.WithHint(fmt.Errorf("automatic checkpoints may still be off: %w", err), remedy)
		}
		return nil
	}, err
}

// powerOff removes each guest from the list that has powered off. That is the evidence, because an init may ignore the
// command.
func (r Request) powerOff(ctx context.Context, op api.OperatorClient, guests *[]string) error {
	if err := wait.Until(ctx, poll, func() (bool, error) { // a checkpoint may not have been cut yet
		reply, err := op.ListOperations(ctx, &api.ListOperationsRequest{Cluster: r.Cluster, Last: 1})
		return !slices.ContainsFunc(reply.GetOperations(), func(o *api.Operation) bool {
			return o.GetKind() == history.Checkpoint && o.GetState() == api.OperationState_OPERATION_STATE_RUNNING
		}), err
	}); err != nil {
		return err
	}
	ctx, end := context.WithCancelCause(ctx)
	sessions, err := r.logIn(ctx, op, *guests)
	var asking sync.WaitGroup
	defer func() {
		var closing sync.WaitGroup
		for _, s := range slices.DeleteFunc(sessions, func(s *access.Session) bool { return s == nil }) {
			closing.Go(func() { _ = s.Close() }) // first, so that the end of ctx sends no signal to a shutdown
		}
		closing.Wait()
		end(nil)
		asking.Wait()
	}()
	if err != nil {
		return err
	}
	for i, s := range sessions {
		name := (*guests)[i]
		asking.Go(func() {
			_, err := shell.Script{What: "run poweroff in guest " + name, Body: script}.Ask(context.WithoutCancel(ctx), s)
			if _, failed := errors.AsType[*shell.Failure](err); failed && !shell.Killed(err) { // as the shutdown may do
				end(err)
			}
		})
	}
	return wait.Until(ctx, poll, func() (bool, error) { return r.strikeOff(ctx, op, guests) })
}

// logIn returns a session for each guest, so that none shuts down unless all can be asked. On error, some are nil.
func (r Request) logIn(ctx context.Context, op api.OperatorClient, guests []string) ([]*access.Session, error) {
	sessions := make([]*access.Session, len(guests))
	var logins errgroup.Group
	logins.SetLimit(loginsAtOnce)
	for i, name := range guests {
		logins.Go(func() (err error) {
			if sessions[i], err = access.Login(ctx, op, access.Guest{Cluster: r.Cluster, Name: name}, "root"); err != nil {
				return fmt.Errorf("log in to guest %s: %w", name, err)
			}
			return nil
		})
	}
	return sessions, logins.Wait()
}

// strikeOff removes the guests that have ended from the list, and reports whether it is empty.
func (r Request) strikeOff(ctx context.Context, op api.OperatorClient, guests *[]string) (bool, error) {
	c, err := op.GetCluster(ctx, &api.GetClusterRequest{Name: r.Cluster})
	if fault.ClassOf(err) == fault.NotFound {
		return false, err
	}
	for _, g := range c.GetGuests() { // after other errors, the guests go on without their coordinator
		if i := slices.Index(*guests, g.GetName()); i >= 0 && isOver(g) {
			if g.GetEnding() != api.GuestEnding_GUEST_ENDING_POWERED_OFF {
				r.Notice("warning: guest %s has ended without powering off: %s", g.GetName(), text.Shown(g.GetReason()))
			}
			*guests = slices.Delete(*guests, i, i+1)
		}
	}
	return len(*guests) == 0, nil
}
