package nodeagent

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/protocol/api"
	"fermata/vmm"
)

func (m *fakeMachine) FlushAside(ctx context.Context) error { return m.FlushDisks(ctx) }

// TestStall_AfterAFailedFlush checks that the agent does not promise to resume a guest that QEMU will never let run.
func TestStall_AfterAFailedFlush(t *testing.T) {
	b := newRig(t, 1)
	m := b.machines[0]
	m.onFlush = func(context.Context) error { return fmt.Errorf("%w: flush disk root: %w", vmm.ErrDisk, unix.ENOSPC) }
	b.cluster.Guests()[0].Dir = t.TempDir() // its file system has room
	b.watched()
	m.noRoom.Store(true)
	m.write()
	b.await("the advice to roll back", func() bool {
		reason := statusNamed(t, func() (*api.NodeInfo, error) { return b.agent.Status(t.Context()) }, "g1").Reason
		return strings.Contains(reason, "fermata rollback c") && !strings.Contains(reason, "by itself")
	})
}
