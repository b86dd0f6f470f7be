package devstate

import (
	"context"
	"fmt"
	"strings"
	"time"

	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/qemu/monitor"
)

// TCG runs translations of the guest's code, and does not notice when another process changes that code. So QEMU has
// to drop them all before a guest runs on memory that was put back. Up to 10.1, it does so whenever it loads a
// processor (cpu_common_post_load). Later versions do so only when snapshot-load stops a guest that runs
// (tcg_vm_change_state in accel/tcg/tcg-all.c). Neither is documented, so each Reload asks QEMU whether any are left.

const (
	queryTranslations = "x-query-jit"

	// dropTime is how long QEMU may take to drop translations. Older versions leave that to the thread of a vCPU.
	dropTime = 5 * time.Second
)

var errTranslations = fmt.Errorf("%w: QEMU does not show that it has dropped its translations of the guest's code",
	vmm.ErrUnsupported)

// canCountTranslations returns an error if awaitNoTranslations cannot succeed with this QEMU.
func (m Machine) canCountTranslations(ctx context.Context) error {
	has, err := m.Monitor.Has(ctx, queryTranslations)
	if err == nil && !has {
		return fmt.Errorf("%w, because it lacks %s", errTranslations, queryTranslations)
	}
	return err
}

// awaitNoTranslations returns nil once the QEMU of a paused guest has no translated code.
func (m Machine) awaitNoTranslations(ctx context.Context) error {
	limit := time.Now().Add(dropTime)
	return wait.Backoff(ctx, loadPollFirst, dropTime/10, func() (bool, error) {
		var report monitor.Text
		if err := m.Monitor.Execute(ctx, queryTranslations, nil, &report); err != nil {
			return false, err
		}
		var left int
		_, count, _ := strings.Cut(string(report), "\nTB count ")
		if _, err := fmt.Sscan(count, &left); err != nil {
			return false, fmt.Errorf("%w: the answer to %s has an unknown format", errTranslations, queryTranslations)
		}
		if left > 0 && time.Now().After(limit) {
			return false, fmt.Errorf("%w: %d are left", errTranslations, left)
		}
		return left == 0, nil
	})
}
