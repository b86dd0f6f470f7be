// Package monitor maintains the connection to the monitor of one running QEMU, and knows
// whether and why its process has ended.
//
// If the connection breaks, only the call that notices it fails. The next call reconnects.
package monitor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"fermata/vmm"
	"fermata/vmm/process"
	"fermata/vmm/qemu/internal/outage"
	"fermata/vmm/qemu/internal/resets"
	"fermata/vmm/qmp"
)

// exitGrace is how long we wait for QEMU's exit after its monitor connection has broken.
// When a process dies, the kernel first closes its sockets, then frees its memory, and only
// then reports the exit.
const exitGrace = 2 * time.Second

// Monitor is a persistent connection to the monitor of one QEMU process.
//
// Concurrency: all methods may be called from any goroutine.
//
// Lock order: dialling, then mu. Nothing blocks while it holds mu.
type Monitor struct {
	proc   *process.Process // immutable
	socket string           // immutable
	log    string           // immutable; path of the file with QEMU's own messages, empty if unknown
	alien  bool             // immutable; somebody else may have given the socket's path to another QEMU
	resets *resets.Tally    // immutable

	witness *outage.Witness

	dialling *semaphore.Weighted // weight 1; held to replace client

	commands atomic.Pointer[[]string] // the names of QEMU's commands; nil before the first call of Has

	mu       sync.Mutex
	client   *qmp.Client  // guarded by mu; nil before the first use and after a connection has ended
	events   *eventReader // guarded by mu; of the newest connection, nil before the first
	ending   string       // guarded by mu; reason for the guest's end that the monitor has reported
	kind     vmm.Ending   // guarded by mu; of that end
	settled  bool         // guarded by mu; the machine is not waiting for a device state, and never will again
	detached bool         // guarded by mu; never reset to false
	cues     *cues        // immutable; its fields are guarded by mu
}

// New returns a Monitor for the QEMU process proc, whose monitor listens on socket. log is
// the path of the file with QEMU's own messages, or empty. The caller keeps proc.
func New(proc *process.Process, socket, log string) *Monitor {
	return &Monitor{
		proc: proc, socket: socket, log: log, resets: resets.New(), dialling: semaphore.NewWeighted(1), cues: new(cues),
		witness: &outage.Witness{},
	}
}

// Adopted is New for a QEMU that somebody else has started. The Monitor refuses a socket of another process.
func Adopted(proc *process.Process, socket string) *Monitor {
	m := New(proc, socket, "")
	m.alien = true
	return m
}

// Use takes ownership of a connection that the caller has made. Call it before any other
// method.
func (m *Monitor) Use(client *qmp.Client) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.client = client
	m.readEvents(client)
}

// Client returns the current connection. It connects first if there is none, or if the last
// one has broken. It waits for cues that were fired but not answered.
func (m *Monitor) Client(ctx context.Context) (*qmp.Client, error) {
	if err := m.dialling.Acquire(ctx, 1); err != nil {
		return nil, fmt.Errorf("wait for the monitor: %w", context.Cause(ctx))
	}
	defer m.dialling.Release(1)
	if err := m.awaitOverdue(ctx); err != nil {
		return nil, err
	}
	if client, err := m.living(); client != nil || err != nil {
		return client, err
	}
	client, err := m.dial(ctx)
	if err != nil {
		return nil, m.Explain(ctx, err)
	}
	if peer, err := client.Peer(); m.alien && (err != nil || int(peer.Pid) != m.proc.PID()) {
		return nil, errors.Join(fmt.Errorf("%w: the socket %s no longer belongs to process %d", vmm.ErrForeign, m.socket, m.proc.PID()), err, client.Close())
	}
	m.mu.Lock()
	detached := m.detached
	if !detached {
		m.client = client
		m.readEvents(client)
	}
	m.mu.Unlock()
	if detached {
		return nil, errors.Join(vmm.ErrDetached, client.Close())
	}
	return client, nil
}

// living returns the current connection, or nil if there is none or it has ended.
func (m *Monitor) living() (*qmp.Client, error) {
	if _, ended := m.proc.HasExited(); ended {
		return nil, m.Gone()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.detached {
		return nil, vmm.ErrDetached
	}
	if m.client == nil {
		return nil, nil
	}
	select {
	case <-m.client.Done():
		m.client = nil
	default:
	}
	return m.client, nil
}

// Close closes the current connection. The next call reconnects.
func (m *Monitor) Close() error {
	m.mu.Lock()
	client := m.client
	m.client = nil
	m.mu.Unlock()
	if client == nil {
		return nil
	}
	return client.Close()
}

// Detach closes the connection for good. Later calls return vmm.ErrDetached.
func (m *Monitor) Detach() error {
	m.mu.Lock()
	m.detached = true
	m.mu.Unlock()
	m.closeAllCues()
	m.resets.End()
	return m.Close()
}

// Detached reports whether Detach was called.
func (m *Monitor) Detached() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.detached
}

// Explain adds the cause to the error of a broken connection: vmm.ErrGone with the exit reason
// if QEMU has ended, and vmm.ErrDetached after Detach. It waits up to exitGrace for QEMU's
// exit. It returns nil and refusals by QEMU unchanged.
func (m *Monitor) Explain(ctx context.Context, err error) error {
	var refusal *qmp.Error
	if err == nil || ctx.Err() != nil || errors.As(err, &refusal) {
		return err
	}
	if m.Detached() {
		return fmt.Errorf("%w: %w", vmm.ErrDetached, err)
	}
	grace, cancel := context.WithTimeout(ctx, exitGrace)
	defer cancel()
	select {
	case <-m.proc.Exited():
		return fmt.Errorf("%w: %w", m.Gone(), err)
	case <-grace.Done():
		return err
	}
}

// Execute runs one command.
func (m *Monitor) Execute(ctx context.Context, name string, arguments, result any) error {
	client, err := m.Client(ctx)
	if err != nil {
		return err
	}
	return m.Explain(ctx, client.Execute(ctx, name, arguments, result))
}

// Batch runs commands that are sent together; see qmp.Client.Batch.
func (m *Monitor) Batch(ctx context.Context, calls ...*qmp.Call) error {
	client, err := m.Client(ctx)
	if err != nil {
		return err
	}
	return m.Explain(ctx, client.Batch(ctx, calls...))
}

// GetFD duplicates a descriptor into QEMU under a name, for use in a URI fd:NAME. The caller
// keeps file.
func (m *Monitor) GetFD(ctx context.Context, name string, file *os.File) error {
	client, err := m.Client(ctx)
	if err != nil {
		return err
	}
	return m.Explain(ctx, client.GetFD(ctx, name, file))
}

// CloseFD closes a descriptor in QEMU that was passed with GetFD and not used.
func (m *Monitor) CloseFD(ctx context.Context, name string) error {
	client, err := m.Client(ctx)
	if err != nil {
		return err
	}
	return m.Explain(ctx, client.CloseFD(ctx, name))
}

// Version returns the version of the running QEMU.
func (m *Monitor) Version(ctx context.Context) (qmp.Version, error) {
	client, err := m.Client(ctx)
	if err != nil {
		return qmp.Version{}, err
	}
	return client.Greeting().Version, nil
}

// Resets returns the Tally that gets the events of all connections.
func (m *Monitor) Resets() *resets.Tally { return m.resets }

// Witness returns the Witness that gets the events of all connections.
func (m *Monitor) Witness() *outage.Witness { return m.witness }

// PID returns QEMU's process ID.
func (m *Monitor) PID() int { return m.proc.PID() }
