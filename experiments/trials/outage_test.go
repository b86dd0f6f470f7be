package trials

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/labrun"
	"fermata/imageio/vfs/faultfs"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/mustrun"
)

// readerDisk returns a disk whose boot sector reads another sector at each tick of the timer. It prints a dot if the
// sector begins with its own number, and an E after an error or anything else.
func readerDisk() []byte {
	disk := make([]byte, 2048*512)
	for sector := range 2048 {
		binary.LittleEndian.PutUint16(disk[sector*512:], uint16(sector))
	}
	copy(disk, []byte{
		0x31, 0xc0, 0x8e, 0xd8, // xor ax, ax; mov ds, ax
		0x83, 0x06, 0x88, 0x7c, 0x02, // again: add word [sector], 2
		0x81, 0x26, 0x88, 0x7c, 0xff, 0x07, // and word [sector], 2047
		0xbe, 0x80, 0x7c, // mov si, request
		0xb4, 0x42, 0xb2, 0x80, 0xcd, 0x13, // mov ah, 0x42 (read); mov dl, 0x80 (the first disk); int 0x13
		0xb0, 'E', 0x72, 0x0c, // mov al, 'E'; jc say
		0x8b, 0x1e, 0x00, 0x80, 0x3b, 0x1e, 0x88, 0x7c, // mov bx, [buffer]; cmp bx, [sector]
		0x75, 0x02, 0xb0, '.', // jne say; mov al, '.'
		0xba, 0xf8, 0x03, 0xee, // say: mov dx, 0x3f8; out dx, al
		0xfb, 0xf4, 0xeb, 0xd4, // sti; hlt; jmp again
	})
	copy(disk[0x80:], []byte{16, 0, 1, 0, 0x00, 0x80, 0, 0, 1}) // request: to the buffer at 0x8000, from the sector
	copy(disk[510:], []byte{0x55, 0xaa})
	return disk
}

// outageRig has one guest that keeps reading a base image on a file system with faults.
type outageRig struct {
	*rig
	server, point string
	mount         *faultfs.FS // nil while it is not mounted
}

func newOutageRig(t *testing.T) *outageRig {
	mustrun.Need(t, mustrun.FUSE)
	server, point := t.TempDir(), t.TempDir()
	r := &outageRig{server: server, point: point}
	t.Cleanup(r.evict)
	r.rig = newWaitingRig(t, 1, "--metrics")
	r.put(readerDisk())
	r.remount()
	r.start()
	r.must(nil, "cluster", "create", "-f", r.writeForAll("cluster.yaml", fmt.Appendf(nil,
		"{name: trial, guests: [{name: g1, memory: 16MiB, accel: tcg, disks: [{name: d, path: %s, format: raw}]}]}",
		r.base())))
	r.must(nil, "cluster", "start", r.cluster)
	r.reads()
	return r
}

func (r *outageRig) base() string { return filepath.Join(r.point, "base.raw") }

// put replaces the image on the server. Its size and time stay the same.
func (r *outageRig) put(content []byte) {
	placeFile(r.T, filepath.Join(r.server, "base.raw"), content, time.Unix(1e9, 0))
}

func (r *outageRig) evict() {
	if r.mount != nil {
		r.check(r.mount.Evict())
		r.mount = nil
	}
}

func (r *outageRig) remount() {
	r.evict()
	var err error
	r.mount, err = faultfs.Mount(r.server, r.point)
	r.check(err)
}

func (r *outageRig) failReads(f faultfs.Fault) {
	r.mount.Rule(func(faultfs.Op, string) faultfs.Fault { return f })
}

// reads waits until the guest has read further sectors. It must never have seen an error.
func (r *outageRig) reads() {
	r.Helper()
	before := -1
	r.check(labrun.Poll(r.Context(), stepBudget, "the guest to read", func() (bool, error) {
		console, err := r.Console(r.Context(), r.cluster, "g1", 0)
		if bytes.Contains(console, []byte(".E")) {
			return false, fmt.Errorf("the guest has seen an error: %s", console)
		}
		if before < 0 {
			before = bytes.Count(console, []byte("."))
		}
		return bytes.Count(console, []byte(".")) > before+2, err
	}))
	r.is(api.ClusterState_CLUSTER_STATE_RUNNING, "")
}

func (r *outageRig) is(state api.ClusterState, reason string) {
	r.Helper()
	var c *api.Cluster
	err := labrun.Poll(r.Context(), stepBudget, "the reason "+reason, func() (_ bool, err error) {
		c, err = r.Cluster(r.Context(), r.cluster)
		return c.GetState() == state && strings.Contains(c.GetReason(), reason), err
	})
	if err != nil {
		r.Fatalf("%v; the cluster is %s: %s", err, c.GetState(), c.GetReason())
	}
	r.Log(c.GetReason())
}

func (r *outageRig) waits(reason string) {
	r.Helper()
	r.is(api.ClusterState_CLUSTER_STATE_DEGRADED, reason)
}

// TestOutage_GuestWaitsForItsOwnImage lets reads fail, and mounts the file system again, at first with another file.
func TestOutage_GuestWaitsForItsOwnImage(t *testing.T) {
	r := newOutageRig(t)
	r.checkpoint()
	begun := time.Now()
	r.failReads(faultfs.Fault{Errno: syscall.EIO})
	r.waits("cannot read its base image " + r.base() + " (Input/output error)")
	r.awaitEvent(history.GuestWaiting, begun)
	r.refused(fault.Aborted, []string{r.base(), "by itself"}, "checkpoint", r.cluster)
	node, err := r.Node("n1")
	r.check(err)
	metrics, err := r.Scrape(r.Context(), filepath.Join(r.Dir, "certs", "viewer"), identity.RoleAgent, node, "/metrics")
	if want := `guests_waiting{kind="image"} 1`; err != nil || !bytes.Contains(metrics, []byte(want)) {
		t.Errorf("%v, or the metrics lack %s", err, want)
	}

	r.evict()
	r.put(append(readerDisk()[:512], make([]byte, 2047*512)...))
	r.remount()
	r.waits("has changed since the guest was created")
	r.put(readerDisk())
	r.reads()
	r.checkpoint()
	out, err := exec.Command("qemu-io", "-f", "raw", "-c", "write 0 512", r.base()).CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte("lock")) {
		t.Errorf("a writer of the image: %v: %s, want it locked out", err, out)
	}
}

// TestLong_Outage has outages of a base image across a restart of the agent, a rollback and a restart of the cluster,
// and one without errors. It takes about 1 minute.
func TestLong_Outage(t *testing.T) {
	r := newOutageRig(t)
	r.checkpoint()

	agent, err := r.AgentPID("n1")
	r.check(err)
	r.check(syscall.Kill(agent, syscall.SIGSTOP))
	r.evict()
	r.check(syscall.Kill(agent, syscall.SIGKILL))
	r.check(r.AwaitNewAgent(r.Context(), "n1", agent))
	r.waits("no such file or directory")
	r.remount()
	r.reads()
	r.checkpoint()

	r.failReads(faultfs.Fault{Errno: syscall.ESTALE})
	r.waits("Stale file handle")
	r.must(nil, "rollback", r.cluster)
	r.waits("Stale file handle")
	r.remount()
	r.reads()

	r.must(nil, "cluster", "stop", r.cluster)
	r.must(nil, "restart", r.cluster)
	r.reads()
	r.evict()
	r.waits("cannot read its base image")
	r.remount()
	r.reads()

	begun, answer := time.Now(), make(chan struct{})
	release := sync.OnceFunc(func() { close(answer) })
	defer release()
	r.failReads(faultfs.Fault{Wait: answer})
	r.waits("a read of " + r.base() + " has had no answer")
	r.awaitEvent(history.GuestWaiting, begun)
	release()
	r.reads()
	r.checkpoint()
}
