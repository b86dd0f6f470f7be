package qemu

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/vmm"
	"fermata/vmm/qemu/hardware"
	"fermata/vmm/qemu/ramblock"
	"fermata/vmm/qmp"
	"fermata/vmm/uffd"
	"fermata/vmm/yama"
)

// oldestTracked is the oldest QEMU version with which dirty tracking has been tested.
var oldestTracked = qmp.Version{Major: 7, Minor: 2}

// Trackable returns nil if we can track writes to the guest's memory from outside
// QEMU. Otherwise it returns all reasons, each with a remedy, and the error wraps
// vmm.ErrUntrackable.
//
// We do not see writes that bypass QEMU's page tables, nor pages that a guest removes
// from its memory file by itself. They would corrupt a checkpoint silently.
func (m *Machine) Trackable(ctx context.Context) error {
	var errs []error
	refuse := func(err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%w: %w", vmm.ErrUntrackable, err))
		}
	}
	refuse(yama.Try(m.PID()))
	memory := m.Memory()
	if slices.ContainsFunc(memory, vmm.Memory.OfProcess) {
		refuse(uffd.ProbeAnonymous())
	}
	if slices.ContainsFunc(memory, isShared) {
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

func isShared(mem vmm.Memory) bool { return !mem.OfProcess() }

// HoleMark implements vmm.HolePuncher. Only adopted machines have balloons. What they remove from anonymous
// memory shows in the page tables.
func (m *Machine) HoleMark(ctx context.Context) (string, error) {
	if m.state.Foreign == nil || !slices.ContainsFunc(m.devices.Memory, isShared) {
		return "", nil
	}
	mark, err := hardware.BalloonMark(ctx, m.monitor)
	if err != nil {
		return "", fmt.Errorf("check the balloon of guest %s: %w", m.Name(), err)
	}
	return mark, nil
}
