package doctor

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/remote"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
	"fermata/vmm/uffd"
)

const (
	// stepBudget limits each step of the trial. A step takes about a second, but far longer in an emulated machine.
	stepBudget = 2 * time.Minute
	// signBudget limits the wait for a sign of life from the guest.
	signBudget = time.Minute

	// The pauses between polls grow, so that polling does not slow a slow machine down further.
	firstPause, longestPause = 50 * time.Millisecond, 2 * time.Second

	trialName = "doctor" // of the node, the cluster and the guest
)

// sign is what the guest prints on its console.
const sign = '#'

// bootSector is the program of the guest. At every fourth tick of the timer, it writes to its memory, its
// disk and its console.
var bootSector = []byte{
	0x31, 0xc0, // xor ax, ax
	0x8e, 0xd8, // mov ds, ax
	0x8e, 0xc0, // mov es, ax
	0xb9, 0x04, 0x00, // again: mov cx, 4
	0xfb,       // sleep: sti
	0xf4,       // hlt
	0xe2, 0xfc, // loop sleep
	0xff, 0x06, 0x00, 0x80, // inc word [0x8000]
	0xb8, 0x01, 0x03, // mov ax, 0x0301: write one sector
	0xbb, 0x00, 0x80, // mov bx, 0x8000
	0xb9, 0x02, 0x00, // mov cx, 2: the second one
	0xba, 0x80, 0x00, // mov dx, 0x80: of the first disk
	0xcd, 0x13, // int 0x13
	0x72, 0xe5, // jc again
	0xba, 0xf8, 0x03, // mov dx, 0x3f8
	0xb0, sign, // mov al, sign
	0xee,       // out dx, al
	0xeb, 0xdd, // jmp again
}

// trial takes a small guest through its whole life, in a private installation that has the settings of this
// node. It runs the real daemons, so it tries whatever they would do here.
type trial struct {
	site *site
	conn *remote.Conn
	node *api.NodeInfo
	live *api.GuestReport // of the newest checkpoint in mode auto
}

// The names of the trial's checks.
const (
	checkLaunch     = "launch"
	checkCheckpoint = "checkpoint"
	checkLiveMemory = "live-memory"
	checkLiveDisks  = "live-disks"
	checkRestart    = "restart"
)

// try runs the trial. It leaves out the checks that depend on one that has failed.
func (m machine) try(ctx context.Context) (checks []Check) {
	t := trial{site: &site{program: m.Program, agent: m.Agent}}
	t.site.agent.QEMU = config.Path(m.QEMU)
	defer func() {
		var err error
		if t.conn != nil {
			err = t.conn.Close()
		}
		if err := errors.Join(err, t.site.Close()); err != nil {
			left := warn("remove what is left of the trial by hand", "%s", text.OneLine(err))
			checks = append(checks, left.check("clean-up", false))
		}
	}()
	for _, step := range []struct {
		name     string
		required bool
		run      func(context.Context) (finding, error)
		remedy   string
	}{
		{checkLaunch, true, t.launch, "fix the other checks first; the settings qemu, qemu_user and memory_dir matter here"},
		{checkCheckpoint, true, t.checkpoint, "suspect the build of QEMU, SELinux or AppArmor"},
		{checkLiveMemory, false, t.liveMemory, ""},
		{checkLiveDisks, false, t.liveDisks, ""},
		{checkRestart, true, t.restart, "this QEMU cannot load what it has saved; try another build of it"},
	} {
		stepCtx, cancel := context.WithTimeout(ctx, stepBudget)
		found, err := step.run(stepCtx)
		cancel()
		if err != nil {
			return append(checks, fail(step.remedy, "%s", text.OneLine(err)).check(step.name, step.required))
		}
		checks = append(checks, found.check(step.name, step.required))
	}
	return checks
}

func (t *trial) launch(ctx context.Context) (finding, error) {
	if err := t.connect(ctx); err != nil {
		return finding{}, err
	}
	written := fmt.Sprintf(`{name: %[1]s, networks: [{name: lan}], policies: {pause_budget: 1m, skew_budget: 1m},
  guests: [{name: %[1]s, memory: %dMiB, vcpus: 1, nics: [{network: lan}], disks: [{name: d, path: %q, format: raw}]}]}`,
		trialName, t.site.guestMiB, t.site.disk())
	s, _, err := spec.Read("trial", []byte(written), spec.Origin{Dir: t.site.dir, Getenv: os.Getenv})
	if err != nil {
		return finding{}, err
	}
	data, err := s.Encode()
	if err != nil {
		return finding{}, err
	}
	if _, err := t.conn.CreateCluster(ctx, &api.CreateClusterRequest{SpecYaml: data}); err != nil {
		return finding{}, err
	}
	req := &api.StartClusterRequest{Name: trialName}
	if _, err := remote.Request(t.conn.StartCluster, req).Await(ctx, nil); err != nil {
		return finding{}, err
	}
	accel := "emulation (TCG)"
	if t.node.GetKvm() {
		accel = "KVM"
	}
	if err := t.awaitSign(ctx); err != nil {
		return finding{}, fmt.Errorf("under %s: %w", accel, err)
	}
	return ok("a guest with a disk and a network card runs under %s", accel), nil
}

// connect starts the daemons, and waits until the node has registered.
func (t *trial) connect(ctx context.Context) error {
	if err := t.site.create(ctx); err != nil {
		return fmt.Errorf("prepare the trial: %w", err)
	}
	if err := t.site.start("coordinator"); err != nil {
		return err
	}
	// A connection that is refused waits a second before its next attempt.
	if err := t.until(ctx, t.site.listens); err != nil {
		return fmt.Errorf("start a coordinator: %w", err)
	}
	var err error
	if t.conn, err = remote.Dial(ctx, t.site.target()); err != nil {
		return err
	}
	var nodes *api.ListNodesReply
	answers := func() bool {
		nodes, err = t.conn.ListNodes(ctx, &api.ListNodesRequest{})
		return err == nil
	}
	if err := t.until(ctx, answers); err != nil {
		return fmt.Errorf("start a coordinator: %w", err)
	}
	if err := t.site.start("agent", "--destroy-on-sigint"); err != nil {
		return err
	}
	if err := t.until(ctx, func() bool { return answers() && len(nodes.GetNodes()) > 0 }); err != nil {
		return fmt.Errorf("start an agent: %w", err)
	}
	t.node = nodes.GetNodes()[0]
	return nil
}

// until waits for a condition, unless a daemon ends.
func (t *trial) until(ctx context.Context, holds func() bool) error {
	return wait.Backoff(ctx, firstPause, longestPause, func() (bool, error) { return holds(), t.site.ended() })
}

// awaitSign waits until the guest has printed another sign of life.
func (t *trial) awaitSign(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, signBudget)
	defer cancel()
	before, err := t.signs(ctx)
	if err != nil {
		return err
	}
	err = wait.Backoff(ctx, firstPause, longestPause, func() (bool, error) {
		cluster, err := t.conn.GetCluster(ctx, &api.GetClusterRequest{Name: trialName})
		for _, g := range cluster.GetGuests() {
			if g.GetReason() != "" {
				return false, fmt.Errorf("the guest has stopped: %s", g.GetReason())
			}
		}
		now, signsErr := t.signs(ctx)
		return now > before, cmp.Or(err, signsErr)
	})
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("QEMU runs, but its guest has given no sign of life for %s", signBudget)
	}
	return err
}

// signs counts the signs of life on the guest's console.
func (t *trial) signs(ctx context.Context) (n int, err error) {
	req := &api.ConsoleRequest{Cluster: trialName, Guest: trialName}
	_, err = remote.ReadConsole(ctx, t.conn, req, func(data []byte, _ remote.Gap) error {
		n += bytes.Count(data, []byte{sign})
		return nil
	})
	return n, err
}

// checkpoint takes a checkpoint in mode stop, then two in mode auto. The audit of the last one proves that the
// guest's writes in between were tracked.
func (t *trial) checkpoint(ctx context.Context) (finding, error) {
	for _, request := range []*api.CheckpointRequest{
		{Cluster: trialName, Mode: api.CaptureMode_CAPTURE_MODE_STOP},
		{Cluster: trialName},
		{Cluster: trialName, Audit: true},
	} {
		result, err := remote.Request(t.conn.TakeCheckpoint, request).Await(ctx, nil)
		if err == nil && len(result.GetCheckpoint().GetGuests()) == 0 {
			err = fault.New(fault.Internal, "the checkpoint has no guest")
		}
		if err != nil {
			return finding{}, err
		}
		t.live = result.GetCheckpoint().GetGuests()[0]
		if err := t.awaitSign(ctx); err != nil {
			return finding{}, fmt.Errorf("after a checkpoint: %w", err)
		}
	}
	return ok("devices, memory and disk were saved, in the modes stop and auto"), nil
}

func (t *trial) liveMemory(context.Context) (finding, error) {
	if reason := t.live.GetModeReason(); t.live.GetMode() != "live" {
		if strings.Contains(reason, uffd.ErrNotPermitted.Error()) { // it would refer to this command
			reason = ""
		}
		return warn(reason, "no: guests stay paused while their memory is copied"), nil
	}
	return ok("write-protected; an audit found all writes tracked"), nil
}

func (t *trial) liveDisks(context.Context) (finding, error) {
	if reason := t.live.GetDisksReason(); reason != "" {
		return warn(reason, "no: guests stay paused while their disks are copied"), nil
	}
	return ok("read from a snapshot while the guest ran"), nil
}

func (t *trial) restart(ctx context.Context) (finding, error) {
	req := &api.RestartRequest{Cluster: trialName, Rollback: true}
	if _, err := remote.Request(t.conn.Restart, req).Await(ctx, nil); err != nil {
		return finding{}, err
	}
	if err := t.awaitSign(ctx); err != nil {
		return finding{}, err
	}
	return ok("the guest continues from its checkpoint"), nil
}
