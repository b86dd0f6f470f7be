package nodeagent

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/imageio/vfs/mounttest"
	"fermata/protocol/api"
)

func TestConsole_OutlastsAFullDisk(t *testing.T) {
	b := newRig(t, 1)
	b.agent.cfg.ConsoleBytes = 4 << 20 // for a reserve of 1 MiB
	path := b.machines[0].ConsolePath()
	if err := b.machines[0].Stop(t.Context()); err != nil { // so that it does not print anything itself
		t.Fatal(err)
	}
	mounttest.Mount(t, "tmpfs", filepath.Dir(path), "size=2m")
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600) // as QEMU does
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	ctx, stop := context.WithCancel(t.Context())
	stop() // after the first pass
	b.agent.trimConsoles(ctx)
	if err := os.WriteFile(path+".fill", make([]byte, 3<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("the disk is not full: %v", err)
	}

	said := bytes.Repeat([]byte("a result\n"), 40_000)
	want := func(from int, output []byte, incomplete bool) {
		t.Helper()
		var got []byte
		warned := false
		err := b.agent.ReadConsole(t.Context(), &api.ConsoleRequest{Cluster: "c", Guest: "g1", Offset: uint64(from)},
			func(c *api.ConsoleChunk) error {
				got, warned = append(got, c.GetData()...), c.GetIncomplete()
				return nil
			})
		if err != nil || !bytes.Equal(got, output) || warned != incomplete {
			t.Errorf("from %d: %d of %d bytes, incomplete: %t, %v", from, len(got), len(output), warned, err)
		}
	}
	for i, incomplete := range []bool{false, true} {
		if _, err := out.Write(said); err != nil {
			t.Fatal(err)
		}
		want(i*len(said), said, incomplete)
	}
	if err := os.Remove(path + ".fill"); err != nil {
		t.Fatal(err)
	}
	want(2*len(said), nil, true)
}

func TestConsole_EndsAlthoughItsGuestKeepsPrinting(t *testing.T) {
	b := newRig(t, 1)
	out, err := os.OpenFile(b.machines[0].ConsolePath(), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	chunks := 0
	printMore := func(*api.ConsoleChunk) error {
		if chunks++; chunks > 100 {
			return errors.New("the call does not end")
		}
		_, err := out.WriteString("more\n")
		return err
	}
	req := &api.ConsoleRequest{Cluster: "c", Guest: "g1"}
	if err := errors.Join(printMore(nil), b.agent.ReadConsole(t.Context(), req, printMore)); err != nil {
		t.Error(err)
	}
}
