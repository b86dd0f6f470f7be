package health

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
)

const (
	maxOutput = 512 // bytes that a failure quotes
	// outputTime bounds the wait for the rest of the output. A check may leave a child behind, which has its pipe.
	outputTime = time.Second
)

// Probe runs a check once. Its error quotes the output.
func Probe(h plan.Health, as process.Identity, in process.Starter) error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }() // only read
	_ = w.Chown(int(as.UID), -1)     // only /dev/stdout needs that
	p, err := in.Start(process.Command{Args: h.Command, As: as, Files: [3]*os.File{nil, w, w}})
	if _ = w.Close(); err != nil { // nothing was written
		return fmt.Errorf("the health check cannot start: %w", err)
	}
	output := make(chan []byte, 1)
	go func() { // after an error, there is less to quote
		first, _ := io.ReadAll(io.LimitReader(r, maxOutput))
		_, _ = io.Copy(io.Discard, r)
		output <- bytes.TrimSpace(first)
	}()
	select {
	case <-p.Done():
		if e := p.Wait(); e.Status != 0 {
			err = fmt.Errorf("the health check %s", e)
		}
	case <-time.After(h.Timeout):
		_ = p.Signal(unix.SIGKILL) // it may just have ended
		err = fmt.Errorf("the health check has not ended within %s", h.Timeout)
	}
	_ = r.SetReadDeadline(time.Now().Add(outputTime)) // a pipe supports it
	if said := <-output; err != nil && len(said) > 0 {
		return fmt.Errorf("%w: %s", err, said)
	}
	return err
}
