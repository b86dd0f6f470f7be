package trials

import (
	"flag"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"regexp"

	"golang.org/x/sys/unix"

	"fermata/imageio/vfs/faultfs"
	"fermata/protocol/failpoint"
	"fermata/protocol/wait/waittest"
)

var lazyFaults = flag.String("lazy-faults", "kill-agent/after-switch",
	"`regexp` that selects FAULT/STEP in TestLong_LazyDisks; the full proof has all (.)")

// lazyFault is a fault at a step in the life of a lazy disk.
type lazyFault struct {
	name  string
	steps []failpoint.Point
	cause func()
	fatal bool // the guest does not survive it
}

// faultsAtSteps restores the newest checkpoint once for each fault at each step. The guest must get no
// error, and its disks must become independent. The step between these, in which blocks are fetched, has
// the faults of TestLong_LazyDisks itself.
func (r *lazyRig) faultsAtSteps() {
	selected := regexp.MustCompile(*lazyFaults)
	all, switching := failpoint.LazyPoints(), failpoint.LazyPoints()[1:]
	for _, f := range []lazyFault{
		{name: "kill-agent", steps: all, cause: r.replaceAgent},
		{name: "stop-agent", steps: switching, cause: r.suspendAgent},
		{name: "kill-filler", steps: all, cause: func() { r.signal(r.filler(), unix.SIGKILL) }},
		{name: "stop-filler", steps: all, cause: func() { r.signal(r.filler(), unix.SIGSTOP) }},
		{name: "stall-repository", steps: switching, cause: func() { r.packsFail(faultfs.Fault{Wait: r.Context().Done()}) }},
		{name: "cut-nbd", steps: switching, cause: func() {
			if r.cutConnections() == 0 {
				r.Fatal("QEMU has no connection to the filler")
			}
		}},
		{name: "kill-qemu", steps: switching, cause: func() { r.signal(r.machine().PID, unix.SIGKILL) }, fatal: true},
	} {
		for _, step := range f.steps {
			if name := f.name + "/" + path.Base(string(step)); selected.MatchString(name) {
				r.Log(name)
				r.faultAt(step, f)
			}
		}
	}
}

func (r *lazyRig) faultAt(step failpoint.Point, f lazyFault) {
	held := filepath.Join(r.Dir, "held")
	r.arm("n1", fmt.Sprintf("%s=hold(%s)@1", step, held))
	strike := func() {
		waittest.Until(r, stepBudget, "the agent to reach "+string(step), func() bool { _, err := os.Stat(held); return err == nil })
		f.cause()
		r.check(os.Remove(held))
	}
	if step == failpoint.AgentAfterServeDisk {
		r.rollBackDuring(strike)
		r.readOverlays()
	} else {
		r.raise("rollback", "--eager")
		r.readOverlays()
		strike()
	}
	if f.fatal {
		waittest.Until(r, stepBudget, "the filler to end", func() bool { return r.filler() == 0 })
		return
	}
	r.awaitIndependence()
	r.probe("vdc")()
	r.check(r.guest.AwaitLines(r.Context(), "SCRIBE", 2))
	r.storage.Rule(nil)
}

// rollBackDuring runs a rollback beside a fault, which it must survive.
func (r *lazyRig) rollBackDuring(strike func()) {
	ended := make(chan error, 1)
	go func() {
		ended <- r.Command(r.Context(), io.Discard, nil, "rollback", r.cluster, "--eager", "--lazy-disks")
	}()
	strike()
	r.check(<-ended)
	r.meet()
}

// replaceAgent kills the agent, and waits for the next one.
func (r *lazyRig) replaceAgent() {
	pid, err := r.AgentPID("n1")
	r.check(err)
	r.signal(pid, unix.SIGKILL)
	r.check(r.AwaitNewAgent(r.Context(), "n1", pid))
}

// suspendAgent stops the agent until the guest has read and written without it.
func (r *lazyRig) suspendAgent() {
	pid, err := r.AgentPID("n1")
	r.check(err)
	r.signal(pid, unix.SIGSTOP)
	defer r.signal(pid, unix.SIGCONT)
	r.probe("vdc")()
	r.check(r.guest.AwaitLines(r.Context(), "SCRIBE", 2))
}
