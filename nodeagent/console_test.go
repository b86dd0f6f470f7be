package nodeagent

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/guest"
	"fermata/protocol/api"
)

// TestConsole_TakesBoundedRoom lets a guest print without end. Its console takes a bounded amount
// of space and keeps the newest output, complete and at the right offsets.
func TestConsole_TakesBoundedRoom(t *testing.T) {
	b := newRig(t, 1)
	b.agent.cfg.ConsoleBytes = 256 << 10
	path := b.machines[0].ConsolePath()
	if err := b.machines[0].Stop(t.Context()); err != nil { // so that it does not print anything itself
		t.Fatal(err)
	}
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0) // as QEMU does
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	said, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 40 {
		piece := bytes.Repeat(fmt.Appendf(nil, "line of piece %3d\n", i), 2000)
		if _, err := out.Write(piece); err != nil {
			t.Fatal(err)
		}
		said = append(said, piece...)
		b.agent.trimConsole(b.cluster.Guests()[0])
		if taken := spaceOf(t, path); taken > b.agent.cfg.ConsoleBytes {
			t.Fatalf("console takes %d bytes after %d, limit %d", taken, len(said), b.agent.cfg.ConsoleBytes)
		}
	}
	for _, from := range []uint64{0, uint64(len(said)) - 100} {
		var got []byte
		first := uint64(0)
		err := b.agent.ReadConsole(t.Context(), &api.ConsoleRequest{Cluster: "c", Guest: "g1", Offset: from}, func(c *api.ConsoleChunk) error {
			if got == nil {
				first = c.Offset
			}
			got = append(got, c.Data...)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if first < from || !bytes.Equal(got, said[first:]) || len(got) < min(int(b.agent.cfg.ConsoleBytes)/4, len(said)-int(from)) {
			t.Errorf("read from %d: %d bytes from %d on, want the newest of %d", from, len(got), first, len(said))
		}
	}
	var tail []byte
	err = b.agent.ReadConsole(t.Context(), &api.ConsoleRequest{Cluster: "c", Guest: "g1", Tail: 50}, func(c *api.ConsoleChunk) error {
		tail = append(tail, c.Data...)
		return nil
	})
	if err != nil || !bytes.Equal(tail, said[len(said)-50:]) {
		t.Errorf("the last 50 bytes: got %d, %v", len(tail), err)
	}
}

// spaceOf returns how much space a file takes, in bytes.
func spaceOf(t *testing.T, path string) int64 {
	t.Helper()
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		t.Fatal(err)
	}
	return st.Blocks * 512 // the unit of st_blocks (inode(7))
}

// TestConsole_OfAGuestOutOfReachIsTrimmed has a guest that Recover could not reach. It may still be
// running and printing.
func TestConsole_OfAGuestOutOfReachIsTrimmed(t *testing.T) {
	b := newRig(t, 0)
	b.agent.cfg.ConsoleBytes = 256 << 10
	lost := &guest.Guest{Cluster: "c", Spec: &api.GuestSpec{Name: "g1"}, Dir: t.TempDir()}
	b.cluster.SetAside(lost)
	for _, path := range lost.Owner().Output() {
		if err := os.WriteFile(path, make([]byte, 1<<20), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	ctx, stop := context.WithCancel(t.Context())
	stop() // after the first pass
	b.agent.trimConsoles(ctx)
	for _, path := range lost.Owner().Output() {
		if taken := spaceOf(t, path); taken > b.agent.cfg.ConsoleBytes {
			t.Errorf("%s takes %d bytes, limit %d", path, taken, b.agent.cfg.ConsoleBytes)
		}
	}
}
