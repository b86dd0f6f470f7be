package qemu

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/vmm"
	"fermata/vmm/qemu/ramblock"
	"fermata/vmm/qmp"
	"fermata/vmm/uffd"
)

// oldestTracked is the oldest QEMU version with which dirty tracking has been tested.
var oldestTracked = qmp.Version{Major: 7, Minor: 2}

// Trackable returns nil if we can track writes to the guest's memory from outside
// QEMU. Otherwise it returns all reasons, each with a remedy, and the error wraps
// vmm.ErrUntrackable.
//
// We do not see writes that bypass QEMU's page tables, nor pages that are removed
// from the memory file. They would corrupt a checkpoint silently.
func (m *Machine) Trackable(ctx context.Context) error {
	var errs []error
	refuse := func(err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%w: %w", vmm.ErrUntrackable, err))
		}
	}
	memory := m.Memory()
	if slices.ContainsFunc(memory, vmm.Memory.OfProcess) {
		refuse(uffd.ProbeAnonymous())
	}
	if slices.ContainsFunc(memory, func(mem vmm.Memory) bool { return !mem.OfProcess() }) {
		refuse(uffd.ProbeShared())
	}
	for _, mem := range memory {
		refuse(ramblock.Steady(mem, m.PID()))
	}
	version, err := m.monitor.Version(ctx)
	if err != nil {
		return fmt.Errorf("query the QEMU version of guest %s: %w", m.Name(), err)
	}
	if version.Less(oldestTracked) {
		refuse(fmt.Errorf("QEMU %s is older than %s: use a newer version, or --mode stop", version, oldestTracked))
	}
	unseen, err := m.state.owner().unseenWriters(ctx, m.monitor)
	if err != nil {
		return fmt.Errorf("check the devices of guest %s: %w", m.Name(), err)
	}
	for _, err := range unseen {
		refuse(err)
	}
	return errors.Join(errs...)
}
