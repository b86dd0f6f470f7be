package trials

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

// TestFinishedGuests_WithALazyDisk powers a guest off long before its node has copied its overlay.
func TestFinishedGuests_WithALazyDisk(t *testing.T) {
	const size = 32 << 20 // the filler needs half a minute, unless a checkpoint waits
	r := newRig(t, 1, "--lazy-rate", "1")
	kernel, spec := filepath.Join(r.Dir, "program"), filepath.Join(r.Dir, "cluster.yaml")
	placeFile(t, kernel, vmmtest.Program(), time.Now())
	placeFile(t, spec, fmt.Appendf(nil, "{name: %s, defaults: {accel: tcg, memory: 16MiB, kernel: %s}, "+
		"guests: [{name: g1}, {name: g2, disks: [{name: d, path: %s, format: raw, size: 32MiB}]}]}",
		r.cluster, kernel, filledFile(t)), time.Now())
	r.start()
	r.must(nil, "cluster", "create", "-f", spec)
	r.must(nil, "cluster", "start", r.cluster)
	socket := filepath.Join(r.Dir, "nodes/n1/state/guests", r.cluster+".g2", "guard.sock")
	mon, err := qmp.Dial(r.Context(), socket)
	r.check(err)
	line := `qemu-io -d /machine/peripheral/disk-d/virtio-backend "write -P 7 0 32M"`
	r.check(mon.Execute(r.Context(), "human-monitor-command", map[string]string{"command-line": line}, nil))
	r.check(mon.Close())
	r.checkpoint()
	r.must(nil, "rollback", r.cluster, "--eager", "--lazy-disks")
	r.powerOff(socket, "info status")

	path := filepath.Join(r.TempDir(), "disk")
	r.must(nil, "checkpoints", "disk", "export", r.checkpoint().ID, "g2", "d", path, "--format", "raw")
	got, err := os.ReadFile(path)
	if n := bytes.Count(got, []byte{7}); err != nil || n != size {
		t.Errorf("the final disk has %d of the %d bytes that the guest has written (%v)", n, size, err)
	}
}
