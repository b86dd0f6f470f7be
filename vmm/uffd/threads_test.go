package uffd

import (
	"errors"
	"testing"
	"time"

	"fermata/protocol/mustrun"
)

func TestFD_ServesFaultsInParallel(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t)
	u, err := Take(t.Context(), Process{PID: w.cmd.Process.Pid})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = u.Close() }() // the result is known by then
	all := Range{w.addr, fileBytes}
	if err := errors.Join(u.Register(all), u.Protect(all)); err != nil {
		t.Fatal(err)
	}
	u.threads.Store(2) // also on one processor
	entered, leave, ended := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	go func() {
		ended <- u.Serve(func([]Fault) {
			select {
			case entered <- struct{}{}:
				<-leave
			case <-leave:
			}
		})
	}()
	for page := range 2 {
		w.write("k", page, 1)
		select {
		case <-entered:
		case <-time.After(time.Minute):
			t.Errorf("fault %d was not served while the handlers of earlier ones were busy", page+1)
		}
	}
	close(leave)
	if err := w.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; !errors.Is(err, ErrGone) {
		t.Errorf("Serve ended with %v, want ErrGone", err)
	}
}
