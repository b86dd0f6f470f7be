package trials

import (
	"bytes"
	"context"
	"crypto/md5"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/imageio/vfs/faultfs"
	"fermata/imageio/vfs/mounttest"
	"fermata/nodeagent/filler"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/descriptor"
	"fermata/vmm/qemu"
	"fermata/vmm/qmp"
)

// The image has one page of data in each cluster. The background would take two minutes for it, so it
// stays lazy until the guest has read all of it.
const (
	lazyImageMiB = 128
	lazyProbeMiB = 8 // distance between two probes, which share no run of the repository
)

// lazyRig is a lab with an encrypted repository that fails on demand, and one guest. Its disks vda and
// vdb have the same base image, vdc is empty, and vdd has a base image outside the repository. The
// program scribe writes to the start of vda all the time, and checks what it has written.
type lazyRig struct {
	*rig
	storage    *faultfs.FS
	repository string
	state      string // the node's state_dir
	image      []byte
	outside    string // path of the base image of vdd
	guest      labrun.DiskGuest
	unread     int // the guest has read no data below this MiB, except at the very start
}

func newLazyRig(t *testing.T) *lazyRig {
	mustrun.Need(t, mustrun.FUSE)
	storage, dir := faultfs.Temp(t)
	r := &lazyRig{storage: storage, repository: dir, image: make([]byte, lazyImageMiB<<20)}
	r.rig = newRig(t, 1, "--repository", dir, "--encrypt", "--no-pacing", "--lazy-rate", "1")
	r.state = filepath.Join(r.Dir, "nodes", "n1", "state")
	r.withFailpoints()
	r.start()
	t.Cleanup(func() { storage.Rule(nil) })

	f, err := os.Create(filepath.Join(r.Dir, "image.raw"))
	r.check(err)
	random := rand.NewChaCha8([32]byte{})
	for off := 4 << 20; off < len(r.image); off += 64 << 10 {
		random.Read(r.image[off:][:4096])
		_, err := f.WriteAt(r.image[off:][:4096], int64(off))
		r.check(err)
	}
	r.check(errors.Join(f.Truncate(int64(len(r.image))), f.Close()))
	r.outside = filepath.Join(t.TempDir(), "outside.raw")
	placeFile(t, r.outside, bytes.Repeat([]byte("lazy"), 1<<18), time.Now().Add(-time.Hour))
	r.images("add", "os", f.Name())
	r.must(nil, "cluster", "create", "-f", r.spec(func(string) string {
		return labrun.DiskSpec(r.cluster, mustrun.GuestDir(t), 128, guests.DiskGuest{},
			"name: a, image: os, quota: 1GiB", "name: b, image: os, read_only: true", "name: c, size: 256MiB, no_flush: true",
			"name: d, format: raw, path: "+r.outside)
	}))
	return r
}

// images runs a verb of `fermata image`.
func (r *lazyRig) images(args ...string) {
	r.Helper()
	r.must(nil, slices.Concat([]string{"image"}, args, r.repositoryFlags())...)
}

func (r *lazyRig) repositoryFlags() []string {
	return []string{"--repository", r.repository, "--key-file", filepath.Join(r.Dir, "repository.key")}
}

// raise runs a command that creates the guest, with lazy disks.
func (r *lazyRig) raise(command ...string) {
	r.Helper()
	r.must(nil, append(command, r.cluster, "--lazy-disks")...)
	r.meet()
}

// meet connects to a guest that was just created.
func (r *lazyRig) meet() {
	r.Helper()
	hangUp(r.guest)
	g, err := r.DiskGuest(r.Context(), r.cluster)
	r.check(err)
	r.Cleanup(func() { g.Close() })
	r.guest, r.unread = g, lazyImageMiB
	if missing, _ := r.disks(); missing < lazyImageMiB<<20/2 {
		r.Fatalf("only %d bytes are missing", missing)
	}
}

func (r *lazyRig) shell(command string) (string, error) {
	ctx, cancel := context.WithTimeout(r.Context(), stepBudget)
	defer cancel()
	return r.guest.Run(ctx, command)
}

func (r *lazyRig) do(command string) {
	r.Helper()
	_, err := r.shell(command)
	r.check(err)
}

// probe makes the guest read a part of a device that the node lacks. wait checks that the guest got
// the bytes of the image, and has seen no error so far.
func (r *lazyRig) probe(device string) (wait func()) {
	r.unread -= lazyProbeMiB
	at, done := r.unread, make(chan error, 1)
	go func() {
		got, err := r.shell(fmt.Sprintf("dd if=/dev/%s iflag=direct bs=256k count=1 skip=%d | md5sum", device, 4*at))
		if want := fmt.Sprintf("%x", md5.Sum(r.image[at<<20:][:256<<10])); err == nil && !strings.Contains(got, want) {
			err = fmt.Errorf("%s at %d MiB: got %s, want %s", device, at, got, want)
		}
		done <- err
	}()
	return func() {
		r.Helper()
		r.check(<-done)
		_, err := r.guest.Lines("SCRIBE")
		r.check(err)
	}
}

// disks returns what the guest's disks lack, and why the cluster is degraded.
func (r *lazyRig) disks() (missing int64, reason string) {
	var c struct {
		Reason string
		Guests []struct {
			Missing int64 `json:"disk_missing_bytes"`
		}
	}
	r.must(&c, "cluster", "show", r.cluster, "-o", "json")
	return c.Guests[0].Missing, c.Reason
}

// awaitReason waits until the cluster's reason contains a text, or is empty like the text.
func (r *lazyRig) awaitReason(text string) {
	r.Helper()
	var reason string
	err := labrun.Poll(r.Context(), stepBudget, "the reason "+strconv.Quote(text), func() (bool, error) {
		_, reason = r.disks()
		return strings.Contains(reason, text) && (reason == "") == (text == ""), nil
	})
	if err != nil {
		r.Fatalf("%v; it is %q", err, reason)
	}
}

// outage probes a device during a fault that the cluster must report, and that repair ends.
func (r *lazyRig) outage(device, reason string, repair func()) {
	r.Helper()
	wait := r.probe(device)
	r.awaitReason(reason)
	repair()
	wait()
	r.awaitReason("")
}

// packsFail makes all reads of packs meet a fault.
func (r *lazyRig) packsFail(f faultfs.Fault) {
	r.storage.Rule(func(op faultfs.Op, name string) faultfs.Fault {
		if op == faultfs.Read && strings.HasSuffix(name, ".pack") {
			return f
		}
		return faultfs.Fault{}
	})
}

// ownFileSystem mounts a tmpfs on a directory in the node's state_dir, and returns its path.
func (r *lazyRig) ownFileSystem(name, size string) string {
	dir := filepath.Join(r.state, name)
	mounttest.Mount(r, "tmpfs", dir, "mode=700,size="+size)
	r.Cleanup(func() {
		_ = r.Command(context.Background(), io.Discard, nil, "cluster", "stop", r.cluster) // else the lab ends the guest
	})
	return dir
}

// fill takes all free space of a file system until free is called.
func (r *lazyRig) fill(dir string) (free func()) {
	ballast, err := os.Create(filepath.Join(dir, "ballast"))
	r.check(err)
	defer ballast.Close()
	for block := make([]byte, 1<<20); err == nil; {
		_, err = ballast.Write(block)
	}
	if !errors.Is(err, unix.ENOSPC) {
		r.Fatal(err)
	}
	return func() { r.check(os.Remove(ballast.Name())) }
}

// changedBytes returns how much of a disk differs between two checkpoints.
func (r *lazyRig) changedBytes(disk, from, to string) (sum int64) {
	var diff struct {
		Guests []struct {
			Images []struct {
				Name    string
				Changed int64 `json:"changed_bytes"`
			}
		}
	}
	r.must(&diff, append([]string{"checkpoints", "diff", from, to, "-o", "json"}, r.repositoryFlags()...)...)
	for _, image := range diff.Guests[0].Images {
		if image.Name == disk {
			sum += image.Changed
		}
	}
	return sum
}

// flipPacks damages all packs, or undoes that.
func (r *lazyRig) flipPacks() {
	for _, path := range r.files(r.repository, "packs/*/*.pack") {
		data, err := os.ReadFile(path)
		r.check(err)
		for i := 0; i < len(data); i += 4096 {
			data[i] ^= 1
		}
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		r.check(err)
		_, err = f.Write(data)
		r.check(errors.Join(err, f.Close()))
	}
}

func (r *lazyRig) files(dir, pattern string) []string {
	found, err := filepath.Glob(filepath.Join(dir, pattern))
	r.check(err)
	return found
}

// filler returns the ID of the filler's process, or 0.
func (r *lazyRig) filler() int {
	pid, err := filler.Client{GuestsDir: filepath.Join(r.state, "guests")}.PID()
	r.check(err)
	return pid
}

func (r *lazyRig) signal(pid int, s unix.Signal) {
	r.Helper()
	if pid <= 0 {
		r.Fatal("there is no such process")
	}
	r.check(unix.Kill(pid, s))
}

// cutConnections shuts down the filler's connections to QEMU, and returns their number.
func (r *lazyRig) cutConnections() (n int) {
	pid := r.filler()
	machine := r.machine().PID
	for _, path := range r.files("/proc", fmt.Sprintf("%d/fd/*", pid)) {
		if target, _ := os.Readlink(path); !strings.HasPrefix(target, "socket:") {
			continue
		}
		number, _ := strconv.Atoi(filepath.Base(path))
		fd, err := descriptor.Take(pid, number)
		if err != nil {
			continue
		}
		if peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil && int(peer.Pid) == machine {
			r.check(unix.Shutdown(fd, unix.SHUT_RDWR))
			n++
		}
		unix.Close(fd)
	}
	return n
}

func (r *lazyRig) machine() qemu.State {
	state, err := qemu.ReadState(r.guest.Dir)
	r.check(err)
	return state
}

// readOverlays makes a restored guest read the data of its overlays, which completes them.
func (r *lazyRig) readOverlays() {
	r.Helper()
	r.do("dd if=/dev/vdc of=/dev/null iflag=direct bs=4M && dd if=/dev/vda of=/dev/null iflag=direct bs=4M count=1")
}

// awaitIndependence waits until the guest uses its files directly, and the filler has gone.
func (r *lazyRig) awaitIndependence() {
	r.Helper()
	waittest.Until(r.T, stepBudget, "the filler and its jobs to end", func() bool {
		return len(r.files(r.guest.Dir, "lazy-*")) == 0 && r.filler() == 0
	})
	mon, err := qmp.Dial(r.Context(), r.machine().WatchdogPath)
	r.check(err)
	defer mon.Close()
	var nodes []struct{ Drv string }
	r.check(mon.Execute(r.Context(), "query-named-block-nodes", nil, &nodes))
	var exports []any
	r.check(mon.Execute(r.Context(), "query-block-exports", nil, &exports))
	if missing, _ := r.disks(); missing > 0 || len(exports) > 0 || strings.Contains(fmt.Sprint(nodes), "nbd") {
		r.Fatalf("%d bytes are missing; QEMU has the nodes %v and the exports %v", missing, nodes, exports)
	}
}

// TestLong_LazyDisks leads one guest through all faults of lazy disks. It must never get an I/O error or wrong bytes.
// It takes about 1 minute.
func TestLong_LazyDisks(t *testing.T) {
	r := newLazyRig(t)
	cache, overlays := r.ownFileSystem("images", "16m"), r.ownFileSystem("guests", "1g")

	r.Log("QEMU is killed")
	r.raise("cluster", "start")
	r.signal(r.machine().PID, unix.SIGKILL)
	waittest.Until(t, stepBudget, "the filler to end", func() bool { return r.filler() == 0 })
	r.must(nil, "cluster", "stop", r.cluster)

	r.Log("the cluster is stopped")
	r.raise("cluster", "start")
	r.must(nil, "cluster", "stop", r.cluster)
	if left := r.files(r.state, "guests/*"); r.filler() != 0 || len(left) > 0 {
		t.Errorf("left on the node: process %d, files %v", r.filler(), left)
	}

	r.raise("cluster", "start")
	r.do("scribe direct:/dev/vda:0:2 fsync:/dev/vda:2:2 >/dev/console 2>&1 & scribe=$!")
	r.probe("vdb")()

	r.Log("a second disk gets the same blocks without the repository")
	served := make(chan struct{})
	r.packsFail(faultfs.Fault{Wait: served})
	r.unread += lazyProbeMiB
	r.probe("vda")()
	close(served)

	r.Log("a stranger connects")
	stranger, err := qmp.Connect(r.Context(), r.files(r.guest.Dir, "lazy-*/nbd.sock")[0])
	r.check(err)
	defer stranger.Close()
	if _, err := stranger.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the stranger got %v, want the end of the connection", err)
	}

	r.Log("the disk with the node's images is full")
	r.outage("vda", "free some space", r.fill(cache))

	r.Log("the repository is damaged")
	r.flipPacks()
	r.outage("vdb", "repair the repository", r.flipPacks)

	r.Log("the guest reads the whole image")
	r.do("dd if=/dev/vdb of=/dev/vdc iflag=direct oflag=direct bs=4M")
	r.awaitIndependence()
	r.do("dd if=/dev/zero of=/dev/vdd oflag=direct bs=4k count=1") // the rest of the cluster becomes references
	first := r.checkpoint()
	r.faultsAtSteps()
	r.check(os.Rename(r.outside, r.outside+".moved"))

	r.Log("the checkpoint is deleted while it is being restored")
	r.raise("rollback", "--eager")
	r.images("remove", "os")
	r.must(nil, "checkpoints", "delete", first.ID)
	r.do("dd if=/dev/vdd iflag=direct bs=4k skip=1 count=1 | grep -q lazylazy")
	r.probe("vdc")()

	r.Log("the disk with the overlays is full")
	r.outage("vdc", "free some space", r.fill(overlays))

	r.Log("connections are cut during writes")
	cuts := 0
	waittest.Until(t, stepBudget, "QEMU to connect again and again", func() bool {
		cuts += r.cutConnections()
		return cuts >= 6
	})
	r.probe("vdc")()

	r.Log("the repository fails, and then hangs")
	r.packsFail(faultfs.Fault{Errno: unix.EIO})
	r.outage("vdc", "input/output error", func() { r.storage.Rule(nil) })
	back := make(chan struct{})
	r.packsFail(faultfs.Fault{Wait: back})
	r.outage("vdc", "has not been answered", func() {
		r.refused(fault.Aborted, []string{"lazy disk"}, "checkpoint", r.cluster)
		close(back)
	})

	r.Log("the agent hangs, and then dies together with the filler")
	agent, err := r.AgentPID("n1")
	r.check(err)
	r.signal(agent, unix.SIGSTOP)
	r.probe("vdc")()
	r.signal(r.filler(), unix.SIGKILL)
	wait := r.probe("vdc")
	r.check(r.RenewAgent(r.Context(), "n1", "", r.cluster, 1))
	wait()

	r.Log("the filler hangs")
	r.signal(r.filler(), unix.SIGSTOP)
	r.probe("vdc")()

	r.Log("the agent dies alone")
	before := r.filler()
	r.check(r.RenewAgent(r.Context(), "n1", "", r.cluster, 1))
	if r.probe("vdc")(); r.filler() != before {
		t.Error("the new agent has replaced the filler")
	}

	var last string
	for _, mode := range []string{"stop", "auto"} {
		r.Log("a checkpoint of lazy disks in mode", mode)
		last = r.checkpoint("--mode", mode).ID
		r.raise("rollback", "--eager")
		r.probe("vdc")()
	}
	hold := slices.Max(r.files(r.repository, "claims/"+r.cluster+"/*"))

	r.Log("checkpoints are compared without the base image that is outside the repository")
	r.do("dd if=/dev/urandom of=/dev/vdd oflag=direct bs=4k seek=2 count=1")
	if changed := r.changedBytes("d", last, r.checkpoint().ID); changed != 4096 {
		t.Errorf("%d bytes of disk d have changed, want 4096", changed)
	}
	r.readOverlays()
	r.awaitIndependence()
	r.do("kill $scribe && wait $scribe && sync")
	r.check(run(r.Context(), "qemu-img", "compare", "-U", r.guest.Overlay("c"), filepath.Join(r.Dir, "image.raw")))
	r.check(run(r.Context(), "qemu-img", "check", "-U", r.guest.Overlay("c")))

	waittest.Until(t, stepBudget, "the end of the hold", func() bool { _, err := os.Stat(hold); return errors.Is(err, os.ErrNotExist) })
}

// TestLab_EndsWhileAnAgentIsDead checks that the lab ends what only the agent would have ended: the guest, the data
// plane and the filler.
func TestLab_EndsWhileAnAgentIsDead(t *testing.T) {
	r := newLazyRig(t)
	r.must(nil, "cluster", "start", r.cluster, "--lazy-disks")
	agent, err := r.AgentPID("n1")
	r.check(err)
	if r.filler() == 0 {
		t.Fatal("no filler runs")
	}
	r.signal(agent, unix.SIGKILL)
	r.check(r.CheckNothingLeft())
}
