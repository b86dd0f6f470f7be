package nodeagent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/consolelog"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	// maxChunk bounds the console output in one message, in bytes.
	maxChunk = 64 << 10
	// consolePoll is the interval at which a followed console is checked for new output.
	consolePoll = 100 * time.Millisecond
	// trimPoll is the interval at which consoles are trimmed. They can exceed their limit by what a
	// guest prints in that time: a few MiB through an emulated serial port.
	trimPoll = time.Second
	// defaultConsoleBytes has room for some 700,000 lines.
	defaultConsoleBytes = 64 << 20
	// minConsoleBytes is a few times the unit in which file systems free space.
	minConsoleBytes = 64 << 10
)

// ReadConsole sends a guest's console output from the requested offset on. With Follow set it keeps
// sending new output until ctx or the guest's incarnation ends. Output that was trimmed is skipped; each
// chunk carries its own offset.
func (a *Agent) ReadConsole(ctx context.Context, req *api.ConsoleRequest, send func(*api.ConsoleChunk) error) error {
	if req.GetSaved() {
		return a.sendSavedConsole(req, send)
	}
	log, err := a.findConsole(req)
	if err != nil {
		return err
	}
	defer log.Close()
	return a.sendConsole(ctx, log, req, nil, send)
}

// sendConsole does the work of ReadConsole. printed, which may be nil, announces new output.
func (a *Agent) sendConsole(
	ctx context.Context, log openLog, req *api.ConsoleRequest, printed <-chan struct{},
	send func(*api.ConsoleChunk) error,
) error {
	f, g := log.File, log.guest
	if req.Offset > 1<<62 {
		return fault.New(fault.Invalid, "console offset %d is too large", req.Offset)
	}
	offset := int64(req.Offset)
	end, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return fmt.Errorf("read console of guest %s: %w", req.Guest, err)
	}
	if req.Tail > 0 {
		offset = max(offset, end-int64(req.Tail))
	}
	buf := make([]byte, maxChunk)
	for last, warned := !req.Follow || log.ended, false; ; {
		n, at, err := consolelog.ReadKept(f, buf, offset)
		if !req.Follow && offset >= end { // a guest may never stop printing
			n = 0
		}
		if last && n == 0 { // the disk may have filled up since trimConsoles has looked, which reports errors
			_ = consolelog.Guard(f.Name(), a.cfg.ConsoleBytes)
		}
		incomplete, unknown := consolelog.Incomplete(f)
		if g.Replaced() { // a rollback in place begins the same file anew
			return nil
		}
		if err := cmp.Or(unknown, err); err != nil && !errors.Is(err, io.EOF) {
			return fmt.Errorf("read console of guest %s: %w", req.Guest, err)
		}
		if n > 0 || incomplete && !warned {
			offset, warned = at+int64(n), incomplete
			chunk := &api.ConsoleChunk{Data: buf[:n], Offset: uint64(at), Incomplete: incomplete}
			if err := send(chunk); err != nil {
				return err
			}
			continue
		}
		if last {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-log.exited:
			last = true // its last output is still to be read
		case <-g.Over():
			last = true
		case <-printed:
		case <-time.After(consolePoll):
		}
	}
}

// sendSavedConsole is ReadConsole for a request with Saved.
func (a *Agent) sendSavedConsole(req *api.ConsoleRequest, send func(*api.ConsoleChunk) error) error {
	pieces, err := a.findSavedConsole(req)
	if err != nil {
		return err
	}
	for _, p := range pieces {
		for from := 0; from == 0 || from < len(p.Data); from += maxChunk {
			err := send(&api.ConsoleChunk{
				Data: p.Data[from:min(from+maxChunk, len(p.Data))], Offset: p.Offset + uint64(from),
				Incomplete: p.Incomplete, SavedIn: p.SavedIn,
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// trimConsoles keeps the output of guests and their QEMUs within its limit until ctx ends, because
// a guest must not fill the file system that holds the journal. While no agent is running, the data
// plane trims the consoles.
func (a *Agent) trimConsoles(ctx context.Context) {
	warned := false
	_ = wait.Until(ctx, trimPoll, func() (bool, error) {
		var failed error
		for _, c := range a.host.Clusters() {
			// A guest that the agent cannot reach may still print.
			for _, g := range c.All() {
				// First, because the reserve counts against the limit.
				failed = cmp.Or(failed, consolelog.GuardFirst(g.Owner().Output(), a.cfg.ConsoleBytes))
				a.trimConsole(g)
			}
		}
		if failed != nil && !warned {
			a.log.Error("the output of consoles may be lost; free some space in state_dir", "error", failed)
		}
		warned = failed != nil
		return false, nil
	})
}

func (a *Agent) trimConsole(g *guest.Guest) {
	for _, path := range g.Owner().Output() {
		if err := consolelog.Trim(path, a.cfg.ConsoleBytes); err != nil && !errors.Is(err, os.ErrNotExist) {
			a.log.Error("cannot trim console", "cluster", g.Cluster, "guest", g.Spec.Name, "error", err)
		}
	}
}
