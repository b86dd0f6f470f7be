package trials

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/protocol/failpoint"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/qcow2"
)

// scribeMiB is the memory of the guest. Every cut compares all of it.
const scribeMiB = 96

// scribeRig is a lab with one node and one guest, which runs the program scribe on its disks.
type scribeRig struct {
	*rig
	repository string
	disks      []string          // their fields in the specification
	bases      map[string][]byte // what each disk holds at first
	guest      labrun.DiskGuest
	qemu       int // process ID

	// want is the guest at the last provenCut, and got the checkpoint that was last compared with it.
	want, got contents
}

func newScribeRig(r *rig, repository string) *scribeRig {
	mustrun.Need(r.T, mustrun.UFFD)
	r.withFailpoints()
	r.app.Count = 1
	r.Args = append(r.Args, "--repository", repository, "--no-pacing")
	return &scribeRig{rig: r, repository: repository, bases: map[string][]byte{}, want: contents{}, got: contents{}}
}

// addBased adds a virtio-blk disk. Its base image is not zero, so a lost discard shows. mkfs is an
// optional command that formats it.
func (r *scribeRig) addBased(name string, mib int, mkfs ...string) {
	r.Helper()
	path := filepath.Join(r.Dir, name+".raw")
	r.check(os.WriteFile(path, bytes.Repeat([]byte("base"), mib<<18), 0o644))
	if len(mkfs) > 0 {
		r.check(run(r.Context(), mkfs[0], append(mkfs[1:], path)...))
	}
	r.bases[name] = r.read(path)
	r.disks = append(r.disks, fmt.Sprintf("name: %s, path: %s, format: raw", name, path))
}

// addEmpty adds a virtio-scsi disk without a base image.
func (r *scribeRig) addEmpty(name string, mib int) {
	r.bases[name] = make([]byte, mib<<20)
	r.disks = append(r.disks, fmt.Sprintf("name: %s, size: %dMiB, bus: virtio-scsi", name, mib))
}

func (r *scribeRig) read(path string) []byte {
	r.Helper()
	b, err := os.ReadFile(path)
	r.check(err)
	return b
}

func (r *scribeRig) boot(pauseBudget string) {
	r.Helper()
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(func(string) string {
		return labrun.DiskSpec(r.cluster, mustrun.GuestDir(r), scribeMiB, guests.DiskGuest{}, r.disks...) +
			"policies:\n  pause_budget: " + pauseBudget + "\n"
	}))
	r.raise("cluster", "start", r.cluster)
	r.sh("until [ -b /dev/sda ]; do sleep 0.1; done")
}

// raise runs a command that starts a new incarnation of the guest.
func (r *scribeRig) raise(args ...string) {
	r.Helper()
	r.check(r.Command(r.Context(), io.Discard, nil, args...))
	hangUp(r.guest)
	g, err := r.DiskGuest(r.Context(), r.cluster)
	r.check(err)
	r.Cleanup(func() { g.Close() })
	r.guest, r.qemu = g, r.guestPID()
}

// hangUp ends the connection to a guest, if there is one. QEMU serves one at a time, and a rollback may keep it.
func hangUp(g labrun.DiskGuest) {
	if g.Shell != nil {
		_ = g.Close() // it may be closed already
	}
}

// try runs a command in the guest, and returns all errors that the guest has found so far.
func (r *scribeRig) try(command string) error {
	ctx, cancel := context.WithTimeout(r.Context(), bootBudget)
	defer cancel()
	_, err := r.guest.Run(ctx, command)
	_, found := r.guest.Lines("SCRIBE")
	return errors.Join(err, found)
}

func (r *scribeRig) sh(command string) {
	r.Helper()
	r.check(r.try(command))
}

func (r *scribeRig) startScribe(jobs string) {
	r.Helper()
	r.sh("scribe " + jobs + " >/dev/console 2>&1 &")
	r.scribing()
}

// endScribe is the command that makes scribe compare all records with its memory, and end.
const endScribe = "kill $!; wait $!"

// scribing waits until all jobs have made progress without an error. The first line may be about earlier
// progress.
func (r *scribeRig) scribing() {
	r.Helper()
	r.check(r.guest.AwaitLines(r.Context(), "SCRIBE", 2))
}

// heldRound is a live checkpoint whose agent waits at a failpoint.
type heldRound struct {
	release   func() // lets the agent continue; idempotent
	interrupt func() // as with Ctrl-C
	ended     chan struct{}

	// Both are valid after the end.
	err    error
	report struct {
		ID     string `json:"id"`
		Guests []struct {
			Data  uint64 `json:"disk_bytes"`
			Read  uint64 `json:"disk_read_bytes"`
			Whole string `json:"disks_full_reason"`
		} `json:"guests"`
	}
}

// holdAt begins a checkpoint, and returns when the agent has reached a point for the first time.
func (r *scribeRig) holdAt(point failpoint.Point, flags ...string) *heldRound {
	r.Helper()
	file := filepath.Join(r.Dir, "held")
	r.arm("n1", fmt.Sprintf("%s=hold(%s)@1", point, file))
	ctx, cancel := context.WithCancel(r.Context())
	h := &heldRound{release: sync.OnceFunc(func() { os.Remove(file) }), interrupt: cancel, ended: make(chan struct{})}
	go func() {
		defer close(h.ended)
		h.err = r.Command(ctx, io.Discard, &h.report, append([]string{"checkpoint", r.cluster, "--mode", "live", "-o", "json"}, flags...)...)
	}()
	r.Cleanup(func() { _ = h.finish() })
	waittest.Until(r, stepBudget, "the agent to reach "+string(point), func() bool {
		select {
		case <-h.ended:
			r.Fatalf("the checkpoint has ended before %s: %v", point, h.err)
		default:
		}
		_, err := os.Stat(file)
		return err == nil
	})
	return h
}

// finish lets the agent continue, and returns the result of the command.
func (h *heldRound) finish() error {
	h.release()
	<-h.ended
	return h.err
}

// contents holds the memory and the disks of a guest, by their names.
type contents map[string]content

type content []byte

func (c content) WriteAt(p []byte, off int64) (int, error) { return copy(c[off:], p), nil }

// zeroed fills an entry with zeros and returns it. It reuses its memory, because fresh memory is slow.
func (c contents) zeroed(name string, size int) content {
	c[name] = append(c[name][:0], make(content, size)...)
	return c[name]
}

// copyStopped reads a file into want.
func (r *scribeRig) copyStopped(name, path string, size int) {
	r.Helper()
	f, err := os.Open(path)
	r.check(err)
	defer f.Close()
	_, err = io.ReadFull(f, r.want.zeroed(name, size))
	r.check(err)
}

// flatten writes what the guest sees on a disk to a temporary file, without any code of Fermata. The
// caller removes the file.
func (r *scribeRig) flatten(disk string) (path string) {
	r.Helper()
	path = filepath.Join(r.Dir, "flat")
	r.check(run(r.Context(), "qemu-img", "convert", "--force-share", "-O", "raw", r.guest.Overlay(disk), path))
	return path
}

// provenCut takes a checkpoint, copies the guest during its pause, and compares the two.
func (r *scribeRig) provenCut(flags ...string) *heldRound {
	r.Helper()
	h := r.holdAt(failpoint.AgentAfterSaveMemory, flags...)
	var memory string
	for link, target := range r.openFiles(r.qemu) {
		if strings.HasPrefix(target, "/dev/shm/fermata-lab-") {
			memory = link
		}
	}
	r.copyStopped("ram0", memory, scribeMiB<<20)
	for disk, base := range r.bases {
		flat := r.flatten(disk)
		r.copyStopped(disk, flat, len(base))
		r.check(os.Remove(flat))
	}
	r.check(h.finish())
	// The capture is over. The guest would only take processors from the comparison.
	r.check(syscall.Kill(r.qemu, syscall.SIGSTOP))
	defer syscall.Kill(r.qemu, syscall.SIGCONT)
	r.check(r.compare(h.report.ID))
	return h
}

// openFiles returns the links to the open files of a process, and their targets.
func (r *scribeRig) openFiles(pid int) map[string]string {
	links, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	r.check(err)
	files := map[string]string{}
	for _, link := range links {
		files[link], _ = os.Readlink(link) // empty if it was just closed
	}
	return files
}

func (r *scribeRig) manifestOf(id string) (*repository.Repository, *manifest.Manifest) {
	r.Helper()
	repo, err := repository.Open(r.Context(), repository.Config{Dir: r.repository})
	r.check(err)
	epoch, err := strconv.ParseUint(strings.TrimPrefix(id, r.cluster+"@"), 10, 64)
	r.check(err)
	m, err := repo.Manifest(r.Context(), r.cluster, epoch)
	r.check(err)
	return repo, m
}

// compare returns an error if a checkpoint differs from want in any byte. It composes disks as
// imageio/FORMAT.md describes.
func (r *scribeRig) compare(id string) error {
	r.Helper()
	repo, m := r.manifestOf(id)
	reader, err := repo.NewReader(r.Context(), m.Packs)
	r.check(err)
	got, maps := r.got, contents{}
	into := map[manifest.Kind]contents{manifest.KindMemory: got, manifest.KindDiskData: got, manifest.KindDiskMap: maps}
	for _, o := range m.Guests[0].Objects {
		if into[o.Kind] != nil {
			r.check(reader.ReadImage(r.Context(), o.Ref(), into[o.Kind].zeroed(o.Name, int(o.SizeBytes)), repository.ReadOptions{}))
		}
	}
	for disk, held := range maps {
		for i := range len(got[disk]) / qcow2.ClusterBytes {
			if off := i * qcow2.ClusterBytes; held[i/8]&(1<<(i%8)) == 0 {
				copy(got[disk][off:], r.bases[disk][off:][:qcow2.ClusterBytes])
			}
		}
	}
	for name, w := range r.want {
		if g := got[name]; !bytes.Equal(g, w) {
			at := 0
			for at < min(len(g), len(w)) && g[at] == w[at] {
				at++
			}
			return fmt.Errorf("%s in checkpoint %s differs from the stopped copy at byte %d: %.32x, want %.32x", name, id, at, g[at:], w[at:])
		}
	}
	return nil
}
