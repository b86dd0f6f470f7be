// Package watchdog ensures that guests paused for a checkpoint run again even if the agent dies
// or hangs.
//
// The watchdog is a small process of its own (Serve). Before the agent pauses a guest, it writes
// the guest's monitor socket and a deadline to a pipe. The watchdog resumes the guest when the pipe
// closes, because the agent has died, or when the deadline passes, because the agent hangs. It does
// not touch guests that are paused for other reasons, such as restored ones that are not released
// yet.
//
// If the agent tracks the writes of a guest and hangs, the guest blocks at its next first write to
// a page. The agent therefore sends a heartbeat every second. If the watchdog hears nothing for
// several seconds, it revokes all tracking. The agent notices this by itself (package uffd,
// ErrRevoked).
//
// An agent that hung may continue at any moment and pause a guest that the watchdog has resumed. The
// watchdog therefore keeps resuming the guest until the agent calls Release. This means that the
// agent, after it has saved a guest and before it uses the result, must check that the guest is
// still paused.
package watchdog

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"sync"
	"time"

	"fermata/nodeagent/internal/helperproc"
	"fermata/vmm/descriptor"
	"fermata/vmm/uffd"
	"fermata/vmm/yama"
)

const (
	// sayBudget bounds the time to write one request. The pipe holds hundreds of them, so
	// a watchdog that has not made room in this time hangs and is replaced.
	sayBudget = time.Second

	// againEvery is the delay between attempts to resume a guest.
	againEvery = time.Second

	// lastBudget bounds the attempts after the agent has died. A guest that cannot be
	// resumed in this time has ended, or its monitor does not work.
	lastBudget = time.Minute

	// beatEvery is the interval of the agent's heartbeats, and of the watchdog's checks.
	// After at most misses checks without a request, the agent counts as hanging. The watchdog
	// counts its own checks instead of time, because a pause of the whole host stops both
	// processes.
	beatEvery = time.Second
	misses    = 5

	// closeBudget bounds the wait for the watchdog's end. It exceeds lastBudget, so that a
	// watchdog that is still resuming guests is not killed.
	closeBudget = lastBudget + 15*time.Second
)

// Watchdog is the agent's end of the pipe to the watchdog process. If that process dies or hangs,
// it starts a new one and repeats all current requests.
//
// Concurrency: safe for use by several goroutines.
type Watchdog struct {
	command []string // immutable
	log     *os.File // immutable

	mu     sync.Mutex
	proc   *exec.Cmd       // guarded by mu; nil between a failed start and the next request
	pipe   *os.File        // guarded by mu; its standard input
	held   map[string]held // guarded by mu; by monitor socket
	watch  map[int]request // guarded by mu; by the ID that Watch returned
	last   int             // guarded by mu; the newest of these IDs
	closed bool            // guarded by mu

	stop  chan struct{} // closed by Close
	beats sync.WaitGroup
}

// held is a guest that the watchdog must resume at a deadline.
type held struct {
	deadline time.Time
	conn     *os.File // the agent's connection to the guest's monitor; nil: the watchdog opens its own
}

func (h held) request(socket string) request {
	return request{Do: doHold, Socket: socket, Budget: time.Until(h.deadline), FD: number(h.conn)}
}

// number returns the number of a file's descriptor, or -1 if f is nil or closed. It avoids File.Fd,
// which would make the open file blocking, also for the connection that shares it.
func number(f *os.File) int {
	fd := -1
	if f != nil {
		_ = descriptor.With(f, func(n int) error { fd = n; return nil }) // fails once f is closed
	}
	return fd
}

// Start runs command, which must call Serve with its standard input. The process runs in its own
// session, so that it gets no signals that are sent to the agent's group.
func Start(command []string, log *os.File) (*Watchdog, error) {
	w := &Watchdog{command: command, log: log, held: map[string]held{}, watch: map[int]request{}, stop: make(chan struct{})}
	if err := w.start(); err != nil {
		return nil, err
	}
	w.beats.Go(w.beat)
	return w, nil
}

// beat sends heartbeats while any writes are tracked.
func (w *Watchdog) beat() {
	tick := time.NewTicker(beatEvery)
	defer tick.Stop()
	for {
		select {
		case <-w.stop:
			return
		case <-tick.C:
		}
		w.mu.Lock()
		if len(w.watch) > 0 && !w.closed {
			_ = w.say(request{Do: doBeat}) // say replaces a broken watchdog; if that fails, the next beat retries
		}
		w.mu.Unlock()
	}
}

// start starts the process and repeats all current requests.
//
// Preconditions: proc is nil, and mu is held or no other goroutine has w yet.
func (w *Watchdog) start() error {
	r, pipe, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("make a pipe to the watchdog: %w", err)
	}
	defer r.Close()
	cmd := helperproc.Command(w.command[0], w.command[1:]...)
	cmd.Stdin, cmd.Stderr = r, w.log
	if err := helperproc.Start(cmd); err != nil {
		return errors.Join(fmt.Errorf("start watchdog: %w", err), pipe.Close())
	}
	w.proc, w.pipe = cmd, pipe
	_ = yama.Admit(cmd.Process.Pid) // it takes our descriptors; this fails only if it has ended
	current := slices.Collect(maps.Values(w.watch))
	for socket, h := range w.held {
		current = append(current, h.request(socket))
	}
	for _, req := range current {
		line, err := req.line()
		if err == nil {
			err = w.write(line)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Watch reports to the watchdog that the userfaultfd with descriptor fd in this process tracks
// writes to the ranges. The returned ID is for Unwatch, which cannot use fd because its number may
// have been reused. If the agent hangs, the guest waits for it for at most budget, or two seconds if
// that is longer.
func (w *Watchdog) Watch(fd int, ranges []uffd.Range, budget time.Duration) (id int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.last++
	w.watch[w.last] = request{Do: doWatch, ID: w.last, FD: fd, Ranges: ranges, Budget: budget}
	if err := w.say(w.watch[w.last]); err != nil {
		delete(w.watch, w.last)
		return 0, err
	}
	return w.last, nil
}

// Unwatch reports that the writes registered by Watch are no longer tracked.
func (w *Watchdog) Unwatch(id int) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, known := w.watch[id]; !known {
		return nil
	}
	delete(w.watch, id)
	return w.say(request{Do: doUnwatch, ID: id})
}

// Hold must be called before the agent pauses the guest behind the QMP socket. Unless Release is
// called within budget, the watchdog resumes the guest. When Hold returns nil, the request survives
// the death of the agent.
//
// If the monitor serves only one client at a time, conn must be a descriptor of the agent's
// connection to it, and nil otherwise. The Watchdog takes ownership of conn.
func (w *Watchdog) Hold(socket string, conn *os.File, budget time.Duration) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.forget(socket)
	h := held{deadline: time.Now().Add(budget), conn: conn}
	w.held[socket] = h
	err := w.say(h.request(socket))
	if err != nil {
		w.forget(socket)
	}
	return err
}

// Prolong gives a guest that is held a new budget. It does nothing for other guests.
func (w *Watchdog) Prolong(socket string, budget time.Duration) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	h, isHeld := w.held[socket]
	if !isHeld {
		return nil
	}
	h.deadline = time.Now().Add(budget)
	w.held[socket] = h
	return w.say(h.request(socket))
}

// Release reports that the guest behind the socket runs again.
func (w *Watchdog) Release(socket string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.forget(socket)
	return w.say(request{Do: doRelease, Socket: socket})
}

// forget removes the entry of a socket and closes its connection.
//
// Preconditions: mu is held.
func (w *Watchdog) forget(socket string) {
	if conn := w.held[socket].conn; conn != nil {
		_ = conn.Close() // nothing was written through it
	}
	delete(w.held, socket)
}

// say writes a request. If the watchdog does not accept it, say replaces the process.
//
// Preconditions: mu is held, and held and watch already include the change, because start repeats
// only these.
func (w *Watchdog) say(req request) error {
	line, err := req.line()
	if err != nil {
		return err
	}
	if w.closed {
		return errors.New("the watchdog is closed")
	}
	if w.proc != nil {
		err := w.write(line)
		if err == nil {
			return nil
		}
		w.drop()
	}
	return w.start()
}

func (w *Watchdog) write(line []byte) error {
	if err := w.pipe.SetWriteDeadline(time.Now().Add(sayBudget)); err != nil {
		return fmt.Errorf("write to the watchdog: %w", err)
	}
	if _, err := w.pipe.Write(line); err != nil {
		return fmt.Errorf("write to the watchdog: %w", err)
	}
	return nil
}

// drop kills a watchdog that has failed.
//
// Preconditions: mu is held.
func (w *Watchdog) drop() {
	_ = w.proc.Process.Kill() // fails if the process has ended
	_ = w.pipe.Close()
	_ = w.proc.Wait() // returns an error because the process was killed
	w.proc, w.pipe = nil, nil
}

// Close ends the watchdog, which first resumes all guests that are still held.
func (w *Watchdog) Close() error {
	defer w.beats.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed {
		return nil
	}
	w.closed = true
	close(w.stop)
	defer func() {
		for socket := range w.held {
			w.forget(socket)
		}
	}()
	if w.proc == nil {
		return nil
	}
	err := w.pipe.Close()
	hung := time.AfterFunc(closeBudget, func() { _ = w.proc.Process.Kill() })
	defer hung.Stop()
	if waitErr := w.proc.Wait(); waitErr != nil {
		err = errors.Join(err, fmt.Errorf("end watchdog: %w", waitErr))
	}
	return err
}

// Command returns the command that runs this build as a watchdog.
func Command() []string { return []string{helperproc.Self, "watchdog"} }
