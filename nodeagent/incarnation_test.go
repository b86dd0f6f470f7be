package nodeagent

import (
	"context"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// retire takes the only guest out of its cluster and leaves its machine alive, as a rollback in place does.
func (b *rig) retire() {
	g := b.cluster.Guests()[0]
	g.Unwatch()
	g.CloseTool()
	b.cluster.SetAside(g)
	b.cluster.Forget(g)
}

func TestConsole_EndsWithTheIncarnation(t *testing.T) {
	for want, epoch := range map[string]uint64{"old, and more": 1, "old": 2} { // epoch in which the rest is printed
		b := newRig(t, 1)
		m := b.machines[0]
		b.noError(m.Stop(t.Context())) // so that it does not print anything itself
		b.noError(os.WriteFile(m.ConsolePath(), []byte("old"), 0o600))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		var got string
		req := &api.ConsoleRequest{Cluster: "c", Guest: "g1", Follow: true}
		err := b.agent.ReadConsole(ctx, req, func(c *api.ConsoleChunk) error {
			if got += string(c.Data); got == "old" {
				b.retire()
				b.noError(b.cluster.Update(func(rec *journal.Cluster) { rec.Epoch = epoch }))
				b.noError(os.WriteFile(m.ConsolePath(), []byte("old, and more"), 0o600))
			}
			return nil
		})
		if cancel(); err != nil || got != want {
			t.Errorf("followed %q, %v; want %q", got, err, want)
		}
	}
}

func TestAttach_EndsWithTheIncarnation(t *testing.T) {
	b := newRig(t, 1)
	_, serial := net.Pipe()
	b.machines[0].console = make(chan net.Conn, 1)
	b.machines[0].console <- serial
	conn, err := b.attacher()(&api.AttachTarget{Console: true})
	b.noError(err)
	b.retire()
	_, err = io.ReadAll(conn)
	wantRefusal(t, err, fault.Aborted, "guest g1 was rolled back or stopped")
}
