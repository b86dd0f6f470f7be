package trials

import (
	"errors"
	"flag"
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/experiments/labrun"
	"fermata/imageio/vfs/faultfs"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/descriptor"
	"fermata/vmm/qmp"
)

var diskFaults = flag.String("disk-faults", "(kill-agent|cut-nbd)/before-read|kill-qemu/after-fix",
	"`regexp` that selects FAULT/STEP in TestLong_DiskFaults; the full proof has all (.)")

// TestLong_DiskFaults causes each fault at each step in the capture of the first of two disks. The guest must continue
// without an error, QEMU must get rid of the capture, and the next checkpoint must equal a stopped copy. It takes about
// 1 minute.
func TestLong_DiskFaults(t *testing.T) {
	mustrun.Need(t, mustrun.FUSE)
	selected := regexp.MustCompile(*diskFaults)
	storage, dir := faultfs.Temp(t)
	// Each disk gets 4 MiB: enough for scribe, but not for overwrite.
	r := newScribeRig(newRig(t, 1, "--node-scratch", "8"), filepath.Join(dir, "repository"))
	r.addBased("based", 8)
	r.addEmpty("empty", 8)
	r.boot("10s")
	r.overwrite() // zeros would need no space in a scratch file
	const jobs = "direct:/dev/vda:6:1 fsync:/dev/vda:7:1 direct:/dev/sda:6:1 cached:/dev/sda:7:1"
	r.startScribe(jobs)
	r.checkpoint()

	for _, f := range []struct {
		name  string
		cause func(*heldRound)
		steps []failpoint.Point
	}{
		{"kill-agent", r.killAgent, failpoint.DiskPoints()},
		{"stop-agent", r.stopAgent, failpoint.DiskPoints()},
		{"fill-scratch", r.fillScratch, failpoint.DiskPoints()[2:]}, // nothing writes to it before the guest resumes
		{"stall-repository", func(h *heldRound) { r.stallRepository(h, storage) }, failpoint.DiskPoints()},
		{"cut-nbd", r.cutNBD, failpoint.DiskPoints()},
		{"kill-qemu", r.killQEMU, failpoint.DiskPoints()},
	} {
		for _, step := range f.steps {
			name := f.name + "/" + path.Base(string(step))
			if !selected.MatchString(name) {
				continue
			}
			t.Log(name)
			h := r.holdAt(step)
			if len(r.leftovers(baselineBitmaps)) == 0 {
				t.Fatal("the search for leftovers does not find a capture in progress")
			}
			f.cause(h)
			if failed := (*labrun.Failed)(nil); errors.As(h.finish(), &failed) {
				t.Log(failed.Line)
				if failed.Status == fault.Internal.ExitCode() {
					t.Errorf("%s: the error has the class of a bug", name)
				}
			}
			r.awaitTidy(baselineBitmaps)
			r.scribing()
			r.provenCut()
			if h.err == nil { // a checkpoint that has survived the fault must be right
				r.raise("rollback", r.cluster, "--from", h.report.ID)
				r.sh(endScribe)
				r.startScribe(jobs)
				r.checkpoint()
			}
		}
	}
	r.sh(endScribe)
}

// overwrite writes to the parts of the disks that scribe does not use.
func (r *scribeRig) overwrite() { r.sh("churn fill /dev/vda 6 && churn fill /dev/sda 6") }

func (r *scribeRig) agent() int {
	pid, err := r.AgentPID("n1")
	r.check(err)
	return pid
}

func (r *scribeRig) killAgent(*heldRound) {
	r.check(r.RenewAgent(r.Context(), "n1", "", r.cluster, 1))
	r.awaitTidy(0)
}

// stopAgent stops the agent until the guest writes without it.
func (r *scribeRig) stopAgent(*heldRound) {
	func(pid int) {
		r.check(unix.Kill(pid, unix.SIGSTOP))
		defer unix.Kill(pid, unix.SIGCONT)
		r.check(r.guest.AwaitLines(r.Context(), "SCRIBE", 10))
	}(r.agent())
	r.ready()
}

// fillScratch overwrites parts that have not changed. The first disk may have released them already, but
// the second one has not.
func (r *scribeRig) fillScratch(h *heldRound) {
	r.overwrite()
	if failed := (*labrun.Failed)(nil); !errors.As(h.finish(), &failed) || failed.Status != fault.NoSpace.ExitCode() {
		r.Errorf("checkpoint with a full scratch file: %v, want class %s", h.err, fault.NoSpace)
	}
}

// stallRepository makes writes to packs hang. The operator gives up, which must end the capture even so.
func (r *scribeRig) stallRepository(h *heldRound, storage *faultfs.FS) {
	var stalled atomic.Bool
	back := make(chan struct{})
	defer close(back)
	storage.Rule(func(op faultfs.Op, name string) faultfs.Fault {
		if op == faultfs.Read || !strings.Contains(name, "pack") {
			return faultfs.Fault{}
		}
		stalled.Store(true)
		return faultfs.Fault{Wait: back}
	})
	h.release()
	waittest.Until(r, stepBudget, "the agent to wait for the repository", stalled.Load)
	r.scribing()
	h.interrupt()
	r.awaitTidy(baselineBitmaps)
}

// cutNBD shuts down all connections of QEMU's NBD server.
func (r *scribeRig) cutNBD(*heldRound) {
	cut := 0
	for link := range r.openFiles(r.qemu) {
		number, _ := strconv.Atoi(filepath.Base(link))
		fd, err := descriptor.Take(r.qemu, number)
		if err != nil {
			continue // it was just closed
		}
		local, _ := unix.Getsockname(fd)
		listens, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN)
		if a, ok := local.(*unix.SockaddrUnix); ok && listens == 0 && filepath.Base(a.Name) == "disks.sock" {
			r.check(unix.Shutdown(fd, unix.SHUT_RDWR))
			cut++
		}
		unix.Close(fd)
	}
	if cut == 0 {
		r.Fatal("QEMU has no NBD connection")
	}
}

func (r *scribeRig) killQEMU(h *heldRound) {
	r.check(unix.Kill(r.qemu, unix.SIGKILL))
	waittest.Until(r, stepBudget, "QEMU to end", func() bool { return len(r.openFiles(r.qemu)) == 0 })
	if h.finish() == nil {
		r.Error("a checkpoint was committed although its second disk could not be read")
	}
	r.raise("rollback", r.cluster)
}

// baselineBitmaps is how many bitmaps an agent keeps on a disk for its next checkpoint: those of the
// last committed round and of the last round.
const baselineBitmaps = 2

func (r *scribeRig) awaitTidy(bitmaps int) {
	r.Helper()
	var left []string
	err := labrun.Poll(r.Context(), stepBudget, "the end of the capture", func() (bool, error) {
		left = r.leftovers(bitmaps)
		return len(left) == 0, nil
	})
	if err != nil {
		r.Fatalf("%v; left: %v", err, left)
	}
}

// leftovers lists the jobs, nodes, exports and scratch files of captures, and the bitmaps of disks that
// have more than the given number.
func (r *scribeRig) leftovers(bitmaps int) (left []string) {
	r.Helper()
	monitor, err := qmp.Dial(r.Context(), filepath.Join(r.guest.Dir, "guard.sock"))
	r.check(err)
	defer monitor.Close()
	var jobs, exports, nodes []struct {
		ID      string
		Node    string                  `json:"node-name"`
		Bitmaps []struct{ Name string } `json:"dirty-bitmaps"`
	}
	r.check(monitor.Batch(r.Context(),
		&qmp.Call{Name: "query-jobs", Result: &jobs},
		&qmp.Call{Name: "query-block-exports", Result: &exports},
		&qmp.Call{Name: "query-named-block-nodes", Result: &nodes},
	))
	for _, j := range jobs {
		left = append(left, "job "+j.ID)
	}
	for _, e := range exports {
		left = append(left, "export "+e.ID)
	}
	for _, n := range nodes {
		if strings.HasPrefix(n.Node, "fermata-") || len(n.Bitmaps) > bitmaps {
			left = append(left, fmt.Sprintf("node %s with bitmaps %v", n.Node, n.Bitmaps))
		}
	}
	for _, pid := range []int{r.qemu, r.agent()} {
		for link, target := range r.openFiles(pid) {
			if strings.HasPrefix(filepath.Base(target), "scratch-") {
				left = append(left, link+" to "+target)
			}
		}
	}
	return left
}
