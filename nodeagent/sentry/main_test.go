package sentry

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"fermata/nodeagent/fencer"
	"fermata/vmm/process"
)

func TestAwaitDeadline_GivesOnlyALivingAgentMoreTime(t *testing.T) {
	for _, lives := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			overdue := Order{Deadline: fencer.Now() - time.Hour}
			orders := make(chan Order, 1)
			orders <- Order{Deadline: overdue.Deadline, Socket: "latest"}
			want := Grace
			if !lives {
				close(orders)
				want = 0
			}
			begun := time.Now()
			got, err := awaitDeadline(t.Context(), overdue, orders)
			if waited := time.Since(begun); err != nil || got.Socket != "latest" || waited != want {
				t.Errorf("agent lives: %t: order %+v after %s (%v), want the latest after %s", lives, got, waited, err, want)
			}
		})
	}
}

func TestGuard_EndsWithQEMU(t *testing.T) {
	qemu := exec.Command("cat")
	input, err := qemu.StdinPipe()
	if err == nil {
		err = qemu.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = qemu.Wait() }() // the sentry may have reaped it
	id, err := process.Identify(qemu.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	// The file stands for one that the next QEMU has made under the same name.
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	orders := make(chan Order, 1)
	orders <- Order{QEMU: id, Deadline: fencer.Now() + time.Hour, Undo: Undo{Files: []string{file}}}
	close(orders)
	ready, atWork := io.Pipe()
	go func() {
		_, _ = ready.Read(make([]byte, 1))
		_ = input.Close()
	}()
	if err := guard(t.Context(), orders, atWork); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(file); err != nil {
		t.Error(err)
	}
}
