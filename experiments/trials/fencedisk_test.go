package trials

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/labrun"
	"fermata/imageio/vfs/faultfs"
	"fermata/protocol/fencing"
	"fermata/protocol/mustrun"
)

// sharedDisk is a disk that each node reaches through a mount of its own, as on a network file system. Its
// onlooker sees every write.
type sharedDisk struct {
	onlooker
	path  string            // on the server
	paths map[string]string // by node
}

func (r *rig) newSharedDisk() *sharedDisk {
	r.Helper()
	d := &sharedDisk{path: filepath.Join(r.TempDir(), "disk.raw"), paths: map[string]string{}}
	if err := os.WriteFile(d.path, bytes.Repeat([]byte{1}, strangersRecords*4096), 0o644); err != nil {
		r.Fatal(err)
	}
	for _, node := range []string{"n1", "n2"} {
		point := r.TempDir()
		mount, err := faultfs.Mount(filepath.Dir(d.path), point)
		if err != nil {
			r.Fatal(err)
		}
		r.Cleanup(func() {
			if err := mount.Unmount(); err != nil {
				r.Error(err)
			}
		})
		mount.Rule(func(op faultfs.Op, _ string) faultfs.Fault {
			if op == faultfs.Write {
				d.mu.Lock()
				defer d.mu.Unlock()
				d.seen = append(d.seen, sighting{at: time.Now(), node: node})
			}
			return faultfs.Fault{}
		})
		d.paths[node] = filepath.Join(point, filepath.Base(d.path))
	}
	return d
}

func (d *sharedDisk) drive(node string) []string {
	return []string{"-drive", "if=virtio,id=root,format=raw,file.locking=off,file=" + d.paths[node]}
}

// diskOwner plays the owner of an adopted guest with a shared disk.
type diskOwner struct {
	*rig
	disk  *sharedDisk
	guest *stranger
	node  string // of the guest
}

// move cuts off the guest's node, and restarts the guest on the other node when the coordinator asks for that. The
// partition ends after p.lasts, but not before that request. move returns how often the writer of the disk has changed.
func (o *diskOwner) move(p partition) int {
	o.Helper()
	ctx, old, from, to := o.Context(), o.guest, o.node, map[string]string{"n1": "n2", "n2": "n1"}[o.node]
	id, begun := o.checkpoint().ID, time.Now()
	old.rewritesDisk()
	agent, err := o.AgentPID(from)
	if err != nil {
		o.Fatal(err)
	}
	heal := sync.OnceValue(func() error {
		_, _ = syscall.Kill(o.PID(), syscall.SIGCONT), syscall.Kill(agent, syscall.SIGCONT) // the agent may have been killed
		return o.Plug(ctx, from, true)
	})
	defer heal()
	cut := time.Now()
	if err := errors.Join(o.Plug(ctx, from, false), syscall.Kill(o.PID(), syscall.SIGSTOP), syscall.Kill(agent, p.agent)); err != nil {
		o.Fatal(err)
	}
	o.awaitEvent(history.RecoveryNeeded, cut)
	if p.lasts > 0 {
		healing := time.AfterFunc(p.lasts-time.Since(cut), func() { _ = heal() }) // the call below returns its error
		defer healing.Stop()
	}
	o.must(nil, "checkpoints", "disk", "export", id, old.name, "root", o.disk.path, "--overwrite")
	if err := os.Remove(old.socket); err != nil {
		o.Fatal(err)
	}
	next := &stranger{r: o.rig, name: old.name, socket: old.socket, console: filepath.Join(o.TempDir(), "console")}
	next.boot(append(o.disk.drive(to), "-S", "-incoming", "defer")...)
	next.awaitSocket()
	endOld := sync.OnceFunc(func() {
		_ = syscall.Kill(old.pid, syscall.SIGKILL) // its end shows that this has worked
		<-old.ended
	})
	err = labrun.Poll(ctx, stepBudget, "the rollback", func() (bool, error) {
		err := o.Command(ctx, io.Discard, nil, "rollback", o.cluster, "--on", old.name+"="+to)
		if err != nil && p.lasts > 0 { // the node is back, and the old guest may run again
			o.Log(err)
			endOld()
			return false, nil
		}
		return true, err
	})
	if err != nil {
		o.Fatal(err)
	}
	next.works(stepBudget)
	if err := heal(); err != nil {
		o.Fatal(err)
	}
	o.awaitHeartbeat(from)
	next.rewritesDisk()
	endOld()
	o.guest, o.node = next, to
	o.awaitCalm()
	n, gap := moves(o.disk.since(begun))
	o.Logf("%s: %d changes of the writer, the first after %s without writes", p, n, gap.Round(time.Millisecond))
	return n
}

// TestLong_Fence_NeverTwoWritersOfADisk cuts off the node of an adopted guest that keeps writing to a shared disk. It
// takes about 1 minute.
func TestLong_Fence_NeverTwoWritersOfADisk(t *testing.T) {
	mustrun.Need(t, mustrun.FUSE, mustrun.UFFD)
	r := newRig(t, 2, "--lease", fenceLease.String())
	r.start()
	o := &diskOwner{rig: r, disk: r.newSharedDisk(), guest: newStranger(r, "a"), node: "n1"}
	o.guest.boot(o.disk.drive(o.node)...)
	o.guest.works(bootBudget)
	r.must(nil, "adopt", r.cluster, "a=n1:"+o.guest.socket)
	r.must(nil, "cluster", "policy", "set", r.cluster, "--recovery", "ask", "--fence", "isolate")
	if n := o.move(partition{}); n <= 1 { // the policy applies from this restart on
		t.Error("without fencing, the onlooker sees only one writer at a time, so it proves nothing")
	}
	cases := []partition{{agent: syscall.SIGKILL}}
	for i := range *partitions {
		p := partition{agent: []syscall.Signal{0, syscall.SIGSTOP, syscall.SIGKILL}[i%3], lasts: fenceLease + rand.N(fenceLease)}
		if i < 6 {
			p.lasts = fencing.Isolate.Wait(fenceLease) + time.Duration(i/3*2-1)*time.Second
		}
		cases = append(cases, p)
	}
	for _, p := range cases {
		if n := o.move(p); n != 1 {
			t.Errorf("%s: the writer has changed %d times, want once", p, n)
		}
	}
}
