// Package devstate saves and loads the device state of a running QEMU. That is the complete
// state of a guest except its RAM, and includes firmware and ROMs.
//
// A saved state is a record (record.go) that contains QEMU's own migration stream (stream.go).
// There are two ways to obtain the stream, and one Saver for each: ByXen and ByMigration.
// Load accepts the records of both.
package devstate

import (
	"context"
	"fmt"
	"time"

	"fermata/vmm"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qemu/ramblock"
	"fermata/vmm/qmp"
)

// Machine holds what we must know about a machine to save and load its devices.
type Machine struct {
	Monitor  *monitor.Monitor
	RAMBytes uint64
	Memory   []vmm.Memory // RAM blocks that the caller saves itself; all other blocks are part of the device state

	// Configuration is the machine type, if the machine expects a configuration section at
	// the start of a stream. It is empty if QEMU was started with send-configuration=off.
	Configuration string

	// EmulatedCPUs is the number of vCPUs under TCG, and 0 under KVM. Only Reload needs it.
	EmulatedCPUs int

	// CheckBlocks returns an error if the machine's RAM blocks have changed unexpectedly.
	CheckBlocks func(now []ramblock.Block) error

	// SharedMonitor reports whether other programs use monitors of this QEMU as well. QEMU
	// then keeps the descriptors that we gave it until we remove them.
	SharedMonitor bool
}

// Saver saves the devices of one machine, any number of times. It supports one call at a
// time.
type Saver interface {
	// Ready prepares the next Save, to shorten the guest's pause.
	Ready(ctx context.Context) error
	// Save returns the device state. The guest must be paused. QEMU would stop a running guest
	// by itself, but at a different instant than the other guests of the cluster.
	Save(ctx context.Context) ([]byte, error)
	// Ahead follows Ready, for a machine whose RAM blocks nobody adds or removes. It prepares the next Capture, and
	// returns the command for which that can use a cue, or nil.
	Ahead(ctx context.Context) (*qmp.Call, error)
	// Capture is the part of Save for which the guest must be paused.
	Capture(ctx context.Context) (Captured, error)
	// Close releases the resources that are kept for the next Save.
	Close(ctx context.Context)
}

// cleanupTime limits how long we clean up in QEMU after a failed call.
const cleanupTime = 2 * time.Second

// ignoreShared sets whether migrations omit shared RAM.
func (m Machine) ignoreShared(ctx context.Context, on bool) error {
	return m.Monitor.Execute(ctx, "migrate-set-capabilities", map[string]any{
		"capabilities": []map[string]any{{"capability": "x-ignore-shared", "state": on}},
	}, nil)
}

// checkSize returns an error if a stream of n bytes is empty or must contain guest RAM.
func (m Machine) checkSize(n int64) error {
	if limit := maxStateBytes(m.RAMBytes); n <= 0 || uint64(n) > limit {
		return fmt.Errorf("%w: %d bytes, but a guest with %d bytes of memory has 1 to %d; the stream may contain guest memory",
			vmm.ErrStateSize, n, m.RAMBytes, limit)
	}
	return nil
}

// maxStateBytes returns the maximum size of the device state of a guest with this much RAM. The
// state of a small guest takes 0.1 to 0.4 MiB, so an eighth of the smallest RAM is ample. A
// stream that contains RAM is larger.
func maxStateBytes(ram uint64) uint64 { return min(ram/8, maxStream) }
