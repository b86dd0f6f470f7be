// Package reboot reboots one guest, and waits for the evidence that it has happened.
//
// The guest keeps its QEMU and its incarnation. To its node, this is a reset like any that a guest causes itself, so
// checkpoints track its writes as before, and no recovery follows.
package reboot

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/retryable"
	"fermata/cmd/internal/shell"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

const (
	// poll is the time between two looks at the guest's state.
	poll = 250 * time.Millisecond
	// mostLooks bounds those that find no state. Each has waited for the node.
	mostLooks = 10
	// loginPause is the time between two logins that look for a new boot. They slow the shutdown down.
	loginPause = 10 * time.Second

	bootIDScript = `cat /proc/sys/kernel/random/boot_id`
	rebootScript = `PATH=$PATH:/usr/sbin:/sbin
[ ! -r ` + plan.Keys + ` ] || exec ` + plan.Commands + `/ssh root@localhost ` + plan.Commands + `/reboot
[ "$(id -u)" = 0 ] || exec sudo -n reboot
exec reboot`

	useForce = "--force resets it, and loses what it has not written to its disks"
)

// Plan is a guest that may be rebooted.
type Plan struct {
	// HasLogin reports whether the specification gives the guest cloud_init and a gateway.
	HasLogin bool

	op    api.OperatorClient
	guest access.Guest
	epoch uint64 // of its incarnation
}

// New changes nothing. It refuses a guest that is somebody else's, or would not come back whole.
func New(ctx context.Context, op api.OperatorClient, g access.Guest) (*Plan, error) {
	p := &Plan{op: op, guest: g}
	c, status, err := p.look(ctx)
	switch {
	case err != nil:
		return nil, err
	case c.GetJob() != nil:
		return nil, fault.WithHint(fault.New(fault.Invalid, "it belongs to a batch job, whose script and results a reboot "+
			"would lose"), "cancel or requeue the job")
	case status.GetAdopted():
		return nil, fault.New(fault.Invalid, "it is adopted, and only its owner may reboot it")
	case status.GetState() == api.GuestState_GUEST_STATE_DEAD || status.GetState() == api.GuestState_GUEST_STATE_ABSENT:
		return nil, notRunning(fault.Invalid, status)
	}
	s, err := spec.Stored(g.Cluster, c.GetSpecYaml())
	if err != nil {
		return nil, err
	}
	p.epoch = status.GetEpoch()
	p.HasLogin = slices.ContainsFunc(s.Guests, func(in spec.Guest) bool { return in.Name == g.Name && s.HasLogin(in) })
	// Only the node knows whether the guest lacks firmware, or has excluded memory that its next boot would use.
	_, err = op.Inject(ctx, p.reset(true))
	return p, err
}

func (p *Plan) reset(dryRun bool) *api.InjectRequest {
	return &api.InjectRequest{
		Cluster: p.guest.Cluster, DryRun: dryRun, Fault: &api.Fault{Kind: injection.Reset, Guests: []string{p.guest.Name}},
	}
}

func (p *Plan) look(ctx context.Context) (*api.Cluster, *api.GuestStatus, error) {
	c, err := p.op.GetCluster(ctx, &api.GetClusterRequest{Name: p.guest.Cluster})
	if err != nil {
		return nil, nil, err
	}
	var names []string
	for _, g := range c.GetGuests() {
		if names = append(names, g.GetName()); g.GetName() == p.guest.Name {
			return c, g, nil
		}
	}
	return nil, nil, fault.WithHint(fault.New(fault.NotFound, "cluster %s has no guest %s", p.guest.Cluster, p.guest.Name),
		text.DidYouMean(p.guest.Name, names))
}

func notRunning(class fault.Class, g *api.GuestStatus) error {
	why := ""
	if g.GetReason() != "" {
		why = ": " + text.Shown(g.GetReason())
	}
	return fault.WithHint(fault.New(class, "it does not run%s", why),
		"fermata rollback brings its cluster back from a checkpoint, and fermata cluster start boots a stopped one")
}

// state returns the guest's state, or an error if it is no longer the guest of the plan.
func (p *Plan) state(ctx context.Context) (*api.GuestStatus, error) {
	_, g, err := p.look(ctx)
	switch state := g.GetState(); {
	case err != nil:
		return nil, err
	case state == api.GuestState_GUEST_STATE_UNKNOWN:
		return nil, fault.WithHint(fault.New(fault.Unavailable, "node %s does not answer", g.GetNode()),
			"see fermata cluster show "+p.guest.Cluster)
	case state == api.GuestState_GUEST_STATE_DEAD || state == api.GuestState_GUEST_STATE_ABSENT:
		return nil, notRunning(fault.Aborted, g)
	case g.GetEpoch() != p.epoch:
		return nil, fault.WithHint(fault.New(fault.Aborted, "its cluster was restarted or rolled back meanwhile"),
			"see fermata events "+p.guest.Cluster)
	}
	return g, nil
}

// Check returns an error if the guest has ended, or a rollback has replaced it and so may have undone its reboot.
func (p *Plan) Check(ctx context.Context) error {
	_, err := p.knownState(ctx)
	return err
}

// knownState is state, but outlasts a busy QEMU, whose state its node gives as unknown.
func (p *Plan) knownState(ctx context.Context) (g *api.GuestStatus, _ error) {
	looks := 0
	err := wait.Until(ctx, poll, func() (_ bool, err error) {
		g, err = p.state(ctx)
		if looks++; fault.ClassOf(err) == fault.Unavailable && looks < mostLooks {
			return false, nil
		}
		return true, err
	})
	return g, err
}

// Reset presses the guest's reset button, and returns when QEMU has confirmed that.
func (p *Plan) Reset(ctx context.Context) error {
	if err := p.Check(ctx); err != nil {
		return err
	}
	made, err := p.op.Inject(ctx, p.reset(false))
	if err == nil && made.GetHits() == 0 {
		return fault.New(fault.Unknown, "its node has not confirmed the reset")
	}
	return err
}

// Orderly runs reboot in the guest as user, and returns when the guest has begun to boot again. The command's success
// proves nothing, because an init may ignore it. The evidence is a reset that QEMU has seen, or a login to a kernel
// with another boot ID: kexec causes no reset, and older agents report none.
func (p *Plan) Orderly(ctx context.Context, user string, timeout time.Duration) error {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := p.orderly(limited, user)
	if err != nil && ctx.Err() == nil && limited.Err() != nil {
		return fault.WithHint(fault.New(fault.Deadline, "no sign of a new boot after %s; it may still come", timeout),
			fmt.Sprintf("see fermata cluster console %s %s; %s", p.guest.Cluster, p.guest.Name, useForce))
	}
	return err
}

func (p *Plan) orderly(ctx context.Context, user string) error {
	s, err := access.Login(ctx, p.op, p.guest, user)
	if err != nil {
		return fault.WithHint(fmt.Errorf("an orderly reboot needs a login: %w", err), useForce)
	}
	ctx, end := context.WithCancelCause(ctx)
	var helpers sync.WaitGroup
	defer func() {
		_ = s.Close() // first, so that the end of ctx sends no signal to a reboot in progress
		end(nil)
		helpers.Wait()
	}()
	// Because the login outlasts this look, no earlier reset can be taken for ours.
	before, err := p.knownState(ctx)
	if err != nil {
		return err
	}
	boot, err := bootID(ctx, s)
	if err != nil {
		return err
	}
	newBoot := errors.New("the boot ID has changed")
	helpers.Go(func() {
		_, err := shell.Script{What: "run reboot", Body: rebootScript}.Ask(context.WithoutCancel(ctx), s)
		// The shutdown may kill the command, or take the connection away.
		if _, failed := errors.AsType[*shell.Failure](err); failed && !shell.Killed(err) {
			end(fault.WithHint(err, useForce))
		}
	})
	helpers.Go(func() {
		for wait.For(ctx, loginPause) == nil {
			if now, err := p.currentBoot(ctx, user); err == nil && now != boot {
				end(newBoot)
			}
		}
	})
	err = wait.Until(ctx, poll, func() (bool, error) { return p.hasReset(ctx, before.GetResets()) })
	if errors.Is(err, newBoot) {
		return p.Check(context.WithoutCancel(ctx)) // a checkpoint may be of another boot
	}
	return err
}

// hasReset reports whether the guest has reset itself since before.
func (p *Plan) hasReset(ctx context.Context, before *api.GuestResets) (bool, error) {
	now, err := p.state(ctx)
	switch {
	case ctx.Err() != nil, retryable.Outage.Has(err):
		return false, nil // the guest goes on without its agent and its coordinator
	case err != nil || now.GetResets().GetCount() <= before.GetCount():
		return false, err
	case now.GetResets().GetLastCause() == "host":
		return false, fault.WithHint(fault.New(fault.Aborted, "somebody has reset it before its shutdown had ended"),
			"it is booting, but may have lost what it had not written to its disks")
	}
	return true, nil
}

func (p *Plan) currentBoot(ctx context.Context, user string) (string, error) {
	s, err := access.Login(ctx, p.op, p.guest, user)
	if err != nil {
		return "", err
	}
	defer func() { _ = s.Close() }()
	return bootID(ctx, s)
}

func bootID(ctx context.Context, in shell.Runner) (string, error) {
	id, err := shell.Script{What: "read the boot ID", Body: bootIDScript}.Ask(ctx, in)
	return strings.TrimSpace(id), err
}
