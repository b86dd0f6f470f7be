package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/failpoint"
	"fermata/protocol/wait"
)

const (
	clusterName = "agents"
	bridge      = "office"
	// outsider is the number of the guest that a program outside the cluster plays. Guest 1 ends
	// the traffic of all.
	outsider = 1

	bootBudget = 10 * time.Minute
	stepBudget = time.Minute
	endBudget  = 10 * time.Minute
)

// nodes holds the node of each guest of the cluster.
var nodes = map[string]string{guests.Name(2): "n1", guests.Name(3): "n2"}

// rig is a lab with one cluster of two guests, which send numbered datagrams to each other and to
// a receiver outside the cluster. Datagrams to the outside are held until a checkpoint is durable.
type rig struct {
	*labrun.Scratch
	builds  string // directory of binaries
	points  string // directory in which running processes look for failpoints
	outside *labrun.Outsider
	endings int
	note    func(string, ...any)
}

// newRig starts a lab and its guests. It first makes the builds that the endings in cells need, so
// that the compiler does not disturb the guests.
func newRig(ctx context.Context, o options, cells []cell, note func(string, ...any), complaints io.Writer) (_ *rig, err error) {
	note("building fermata")
	b := &rig{builds: o.builds, note: note}
	for _, c := range append(cells, cell{ending: ending{build: buildFirst}}) {
		if err := c.ending.build.make(ctx, b.builds); err != nil {
			return nil, err
		}
	}
	if err := b.install(buildFirst, nil); err != nil {
		return nil, err
	}
	note("booting guests")
	b.Scratch, err = labrun.NewScratchOf(ctx, o.scratch, name, len(nodes), func(l *labrun.Lab) {
		b.points = filepath.Join(filepath.Dir(l.Dir), "points")
		l.Fermata = b.installed()
		l.Prefix = append(l.Prefix, "env", failpoint.DirEnv+"="+b.points)
		l.Args = append(l.Args, "--bridge", bridge)
	})
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, b.close(ctx, err))
		}
	}()
	if err := os.Mkdir(b.points, 0o700); err != nil {
		return nil, err
	}
	return b, b.bring(ctx, o, complaints)
}

// close ends the lab. If err is not nil, it first prints the logs.
func (b *rig) close(ctx context.Context, err error) error {
	if err != nil && ctx.Err() == nil {
		b.note("%s", b.Logs())
	}
	var outside error
	if b.outside != nil {
		outside = b.outside.End()
	}
	return errors.Join(outside, b.End())
}

// bring starts the guests and the outsider. It returns when all of them send.
func (b *rig) bring(ctx context.Context, o options, complaints io.Writer) error {
	app := guests.Cluster{Count: 1 + len(nodes), Work: guests.RunCanary, Tick: tick,
		Canary: guests.Canary{Rate: o.rate, SizeBytes: 200, Wires: guests.AllWires}}
	if err := app.Validate(); err != nil {
		return fmt.Errorf("describe guests: %w", err)
	}
	image, err := filepath.Abs(o.guestDir)
	if err != nil {
		return err
	}
	kernel, initrd := guests.ImageFiles(image)
	var spec strings.Builder
	fmt.Fprintf(&spec, "name: %s\nnetworks:\n  - name: lan\n    uplink: %s\n    outside: hold-until-durable\n", clusterName, bridge)
	fmt.Fprintf(&spec, "defaults:\n  accel: tcg\n  memory: %dMiB\n  kernel: %s\n  initrd: %s\n  nics:\n    - network: lan\nguests:\n", guests.MinMemoryMiB, kernel, initrd)
	for i := outsider + 1; i <= app.Count; i++ {
		fmt.Fprintf(&spec, "  - name: %s\n    cmdline: %q\n", guests.Name(i), app.Cmdline(i))
	}
	if err := b.Bring(ctx, clusterName, spec.String(), placement()...); err != nil {
		return err
	}
	// The outsider hardly sends: a rollback undoes what guests have received from outside.
	if b.outside, err = b.StartOutsider("n2", bridge, image, outsider, app, 0.001, complaints); err != nil {
		return err
	}
	// Without checkpoints, not even the first answers of the guests would leave the cluster.
	return labrun.Poll(ctx, bootBudget, "all guests to send", func() (bool, error) {
		all, err := b.consoles()
		if err != nil {
			return false, err
		}
		sending := true
		for _, console := range all {
			last := labrun.LastCanary(console)
			if last.Phase == "" {
				return false, nil // still booting
			}
			sending = sending && last.Phase == "send" && last.Received > 0
		}
		if sending {
			return true, nil
		}
		return false, b.checkpoint(ctx)
	})
}

// placement returns the flags that put each guest on its node.
func placement() (flags []string) {
	for guest, node := range nodes {
		flags = append(flags, "--on", guest+"="+node)
	}
	return flags
}

// consolePath returns the file with a guest's console. Reading it needs no agent.
func (b *rig) consolePath(guest string) string {
	return filepath.Join(b.Dir, "nodes", nodes[guest], "state", "guests", clusterName+"."+guest, "console.log")
}

// consoles returns the consoles of all guests, and the report of the outsider.
func (b *rig) consoles() (map[string][]byte, error) {
	all := map[string][]byte{guests.Name(outsider): b.outside.Report()}
	for guest := range nodes {
		console, err := os.ReadFile(b.consolePath(guest))
		if err != nil {
			return nil, err
		}
		all[guest] = console
	}
	return all, nil
}

func (b *rig) checkpoint(ctx context.Context) error {
	return b.Command(ctx, io.Discard, nil, commandCheckpoint, clusterName, "--mode", "live")
}

func (b *rig) rollback(ctx context.Context) error {
	return b.Command(ctx, io.Discard, nil, append([]string{commandRollback, clusterName}, placement()...)...)
}

// install makes agents run a build from their next start on. If the node whose agent ends is already
// running that binary, install goes back to the first build.
func (b *rig) install(next build, running os.FileInfo) error {
	if next == buildSame {
		return nil
	}
	binary, err := os.Stat(filepath.Join(b.builds, string(next)))
	if err != nil {
		return err
	}
	if os.SameFile(binary, running) {
		next = buildFirst
	}
	if err := os.Remove(b.installed()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return os.Link(filepath.Join(b.builds, string(next)), b.installed())
}

// installed returns the path of the binary that agents run. It is a file of its own, because a
// process knows its binary by the path without symbolic links.
func (b *rig) installed() string { return filepath.Join(b.builds, "fermata") }

// plane returns the process of a node's data plane, and the binary that it runs.
func (b *rig) plane(node string) (pid int, binary os.FileInfo, err error) {
	if pid, err = b.DataPlanePID(node); err == nil {
		binary, err = os.Stat(fmt.Sprintf("/proc/%d/exe", pid))
	}
	return pid, binary, err
}

// outcome is the result of one ending.
type outcome struct {
	pulse     pulse // of the guest with the longest silence; zero during restarts
	completed bool  // the interrupted command succeeded all the same
	next      bool  // the next checkpoint succeeded at once
	plane     bool  // the node's data plane is another process or runs another build
}

// try ends one agent and waits until the next one serves.
func (b *rig) try(ctx context.Context, c cell) (o outcome, err error) {
	node := []string{"n1", "n2"}[b.endings%2]
	undone := b.endings/2%2 == 1
	b.endings++
	pid, before, err := b.plane(node)
	if err != nil {
		return o, err
	}
	if err := b.install(c.ending.build, before); err != nil {
		return o, err
	}
	replaceAgent := func() (err error) {
		o.completed, err = b.replaceAgent(ctx, c, node)
		return err
	}
	if c.phase.command == commandRollback {
		err = replaceAgent()
	} else {
		o.pulse, err = b.watch(ctx, replaceAgent)
	}
	if err != nil {
		return o, fmt.Errorf("%s in phase %s: %w", c.ending.name, c.phase.name, err)
	}
	pidAfter, after, err := b.plane(node)
	if err != nil {
		return o, err
	}
	o.plane = pidAfter != pid || !os.SameFile(after, before)
	// After a rollback, guests repeat what they have sent since the last commit. The outsider then
	// notices if it has got some of that before. But a rollback also creates new guests, which
	// would hide an agent that has lost its own. So only every other pair of endings has one.
	if undone {
		if err := b.rollback(ctx); err != nil {
			return o, err
		}
	}
	if err := b.checkpoint(ctx); err != nil {
		b.note("  the next checkpoint: %v", err)
		return o, b.repeat(ctx, b.checkpoint)
	}
	o.next = true
	return o, nil
}

// replaceAgent ends the agent of a node in the phase of c, and returns when the next agent serves and
// all guests run. completed reports whether the interrupted command succeeded all the same.
func (b *rig) replaceAgent(ctx context.Context, c cell, node string) (completed bool, err error) {
	pid, err := b.AgentPID(node)
	if err != nil {
		return false, err
	}
	if c.phase.point == failpoint.None {
		if err := syscall.Kill(pid, c.ending.signal); err != nil {
			return false, fmt.Errorf("end agent of %s: %w", node, err)
		}
	} else {
		plan := string(c.phase.point) + "=" + c.ending.action + "@1"
		if err := os.WriteFile(filepath.Join(b.points, strconv.Itoa(pid)), []byte(plan), 0o600); err != nil {
			return false, fmt.Errorf("arm the failpoint: %w", err)
		}
		command := b.checkpoint
		if c.phase.command == commandRollback {
			command = b.rollback
		}
		err := command(ctx)
		if completed = err == nil; !completed {
			b.note("  %s: %v", c.phase.name, err)
		}
	}
	if err := b.AwaitNewAgent(ctx, node, pid); err != nil {
		return completed, err
	}
	if c.phase.command == commandRollback && !completed {
		return false, b.repeat(ctx, b.rollback)
	}
	return completed, b.AwaitRunning(ctx, clusterName, len(nodes))
}

// repeat repeats a command until it succeeds.
func (b *rig) repeat(ctx context.Context, command func(context.Context) error) error {
	var last error
	err := labrun.Poll(ctx, stepBudget, "the next command to succeed", func() (bool, error) {
		last = command(ctx)
		return last == nil, nil
	})
	if err != nil {
		return errors.Join(err, last)
	}
	return nil
}

// watch calls disturb, and returns the pulse of the guests meanwhile.
func (b *rig) watch(ctx context.Context, disturb func() error) (worst pulse, err error) {
	for guest := range nodes {
		end, err := listen(b.consolePath(guest))
		if err != nil {
			return worst, err
		}
		defer func() {
			p, endErr := end()
			worst = worst.max(p)
			err = errors.Join(err, endErr)
		}()
	}
	if err := wait.For(ctx, calm); err != nil {
		return worst, err
	}
	return worst, errors.Join(disturb(), wait.For(ctx, calm))
}

// counts holds what the guests have sent since their boot, and which errors their receivers have
// found so far.
type counts struct{ sent, lost, doubled, reordered, corrupt, leaked int64 }

func (c counts) minus(d counts) counts {
	return counts{c.sent - d.sent, c.lost - d.lost, c.doubled - d.doubled, c.reordered - d.reordered, c.corrupt - d.corrupt, c.leaked - d.leaked}
}

// count adds up the next status that each canary prints. It then takes a checkpoint, so that no
// rollback undoes what it has counted.
func (b *rig) count(ctx context.Context) (sum counts, err error) {
	seen := map[string]int{}
	err = labrun.Poll(ctx, stepBudget, "a status of all canaries", func() (bool, error) {
		all, err := b.consoles()
		if err != nil {
			return false, err
		}
		sum = counts{}
		fresh := true
		for name, console := range all {
			n, last := 0, guests.CanaryStatus{}
			labrun.Each(console, func(l guests.Line) {
				if s, ok := l.Body.(guests.CanaryStatus); ok {
					n, last = n+1, s
				}
			})
			if _, ok := seen[name]; !ok {
				seen[name] = n
			}
			fresh = fresh && n > seen[name]
			sum.lost += int64(last.Missing)
			sum.reordered += int64(last.Reordered)
			sum.corrupt += int64(last.Corrupt)
			if name == guests.Name(outsider) {
				sum.leaked += int64(last.Doubled)
			} else {
				sum.sent += int64(last.Sent)
				sum.doubled += int64(last.Doubled)
			}
		}
		return fresh, nil
	})
	if err != nil {
		return sum, err
	}
	return sum, b.checkpoint(ctx)
}

// finish ends the traffic and returns the exact counts of all canaries.
func (b *rig) finish(ctx context.Context) (s guests.Summary, err error) {
	if err := b.outside.StopSending(); err != nil {
		return s, err
	}
	err = labrun.Poll(ctx, endBudget, "the canaries to have counted", func() (bool, error) {
		if err := b.checkpoint(ctx); err != nil { // lets the guests' last datagrams out
			return false, err
		}
		all, err := b.consoles()
		if err != nil {
			return false, err
		}
		s, err = labrun.Summarise(all)
		return s.CanaryComplete, err
	})
	return s, err
}

// milliseconds rounds to a tenth.
func milliseconds(d time.Duration) float64 {
	return result.Milliseconds(d.Round(100 * time.Microsecond))
}
