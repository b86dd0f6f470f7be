package sentry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync/atomic"
	"time"

	"fermata/nodeagent/internal/helperproc"
	"fermata/protocol/wait"
	"fermata/vmm/process"
)

// tellBudget bounds the writing of an Order. The pipe holds dozens of them.
const tellBudget = time.Second

// Sentry is the agent's handle on the process of a sentry. The owner must call Dismiss or Leave.
//
// Concurrency: one goroutine at a time.
type Sentry struct {
	ID process.ID // by which a later agent can dismiss it

	cmd           *exec.Cmd
	orders, ready *os.File                   // our ends of its standard input and output
	slowed        atomic.Pointer[process.ID] // nil unless it slows a QEMU down
	ended         chan struct{}              // closed when the process has ended, and that QEMU is not stopped
}

// Start runs this binary as a sentry, which does nothing until it has an Order. title appears in the list of processes.
func Start(title string) (_ *Sentry, err error) {
	s := &Sentry{ended: make(chan struct{})}
	defer func() {
		if err != nil {
			s.Leave()
			err = fmt.Errorf("start a sentry: %w", err)
		}
	}()
	var in, out *os.File
	defer func() { _, _ = in.Close(), out.Close() }() // the process has its own copies; either may be nil
	if in, s.orders, err = os.Pipe(); err != nil {
		return nil, err
	}
	if s.ready, out, err = os.Pipe(); err != nil {
		return nil, err
	}
	s.cmd = helperproc.Command(helperproc.Self, Verb, title)
	s.cmd.Stdin, s.cmd.Stdout = in, out
	if err := helperproc.Start(s.cmd); err != nil {
		return nil, err
	}
	s.ID, err = process.Identify(s.cmd.Process.Pid) // before it can be reaped
	go s.await()
	if err != nil {
		return nil, err
	}
	return s, nil
}

// await ends with the process, which may outlive the agent.
func (s *Sentry) await() {
	defer close(s.ended)
	_ = s.cmd.Wait() // it reports its own errors
	if qemu := s.slowed.Load(); qemu != nil {
		_ = Wake(*qemu) // the owner does it again when the fault ends
	}
}

// Tell gives the sentry an order. When it returns nil, the order survives the agent. It fails if the sentry has ended.
func (s *Sentry) Tell(o Order) error {
	if o.Speed > 0 {
		s.slowed.Store(&o.QEMU)
	}
	err := s.orders.SetWriteDeadline(time.Now().Add(tellBudget))
	if err == nil {
		err = json.NewEncoder(s.orders).Encode(o)
	}
	if err != nil {
		return fmt.Errorf("write to the sentry: %w", err)
	}
	return nil
}

// Ready returns when the sentry is at work on its first order. It may be called once.
func (s *Sentry) Ready(ctx context.Context) error {
	err := wait.ForIO(ctx, s.ready.SetReadDeadline, func() error {
		_, err := s.ready.Read(make([]byte, 1))
		return err
	})
	if err != nil {
		return fmt.Errorf("wait for the sentry: %w", err)
	}
	return nil
}

// Leave lets the sentry carry out its order at the deadline, as if the agent had died. It is idempotent.
func (s *Sentry) Leave() { _, _ = s.orders.Close(), s.ready.Close() } // neither buffers anything

// Dismiss ends the sentry without letting it undo anything. It is idempotent.
func (s *Sentry) Dismiss(ctx context.Context) error {
	defer s.Leave()
	if err := s.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("end the sentry: %w", err)
	}
	select {
	case <-s.ended:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for the end of the sentry: %w", context.Cause(ctx))
	}
}

// DismissEarlier ends a sentry of an earlier agent. The caller must Wake a QEMU that it has slowed down.
func DismissEarlier(ctx context.Context, id process.ID) error {
	return reach(id, func(p *process.Process) error { return p.Kill(ctx) })
}
