package trial

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"fermata/cmd/internal/publish"
)

// host is what a visit provides for commands on this machine.
type host struct {
	ports     *publish.Ports            // nil: none are open
	temporary string                    // for the files of tests, which must not outlive the guests' state; empty: none
	runs      atomic.Int64              // of tests
	expected  atomic.Pointer[time.Time] // since when a new run has to connect; nil: none has begun
	checking  atomic.Bool               // the faults are over, so they do not explain a broken port
}

var notInVariable = regexp.MustCompile(`\W`)

// openHost opens the published ports, if any command could use them. The end of the visit closes them.
func (v *visit) openHost(ctx context.Context) (err error) {
	if v.File.HasTests() { // the path of the trial's directory may be too long for sockets
		if v.host.temporary, err = os.MkdirTemp("", "trial"); err != nil {
			return err
		}
	}
	if len(v.File.Ports) == 0 || len(v.File.HostCommands()) == 0 {
		return nil
	}
	v.host.ports, err = publish.Open(ctx, publish.Config{
		Operator: v.Operator, Cluster: v.Cluster, Ports: v.File.Ports, Coordinators: v.Coordinators,
		Apart: v.SideBySide || v.PortsTaken,
		Failed: func(err error) {
			if v.host.checking.CompareAndSwap(true, false) {
				v.lose(oneLine(err.Error()))
			}
		},
	})
	if err != nil {
		return err
	}
	for _, p := range v.host.ports.Bound() {
		name := notInVariable.ReplaceAllString(strings.ToUpper(p.Guest), "_")
		v.vars[fmt.Sprintf("FERMATA_PORT_%s_%d", name, p.Target)] = fmt.Sprint(p.Published)
	}
	return nil
}

// close cannot change a verdict any more, so it reports nothing.
func (h *host) close() {
	if h.ports != nil {
		_ = h.ports.Close()
	}
	_ = os.RemoveAll(h.temporary)
}

// start starts a command where the ports are open.
func (h *host) start(cmd *exec.Cmd) error {
	if h.ports == nil {
		return cmd.Start()
	}
	return h.ports.Start(cmd)
}

// usedSince reports whether a command has used a port since then.
func (h *host) usedSince(then time.Time) bool {
	_, last := h.ports.Activity()
	return last.After(then)
}

// expect notes that the tests begin anew.
func (h *host) expect(since time.Time) { h.expected.Store(&since) }

// inUse reports whether the present run of the tests has connected.
func (h *host) inUse() bool {
	since := h.expected.Load()
	return since != nil && h.usedSince(*since)
}

// accepted returns how many connections have reached a guest.
func (h *host) accepted() uint64 {
	if h.ports == nil {
		return 0
	}
	return h.ports.Connections()
}

// testFiles is the name under which an instant keeps the temporary files of tests.
const testFiles = "tmp-of-tests"

// copyTestFiles copies regular files, and so leaves out sockets. Without tests, from does not exist.
func copyTestFiles(to, from string) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		copied := to + strings.TrimPrefix(path, from)
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return err
		case e.IsDir():
			return os.MkdirAll(copied, 0o700)
		case e.Type().IsRegular():
			data, err := os.ReadFile(path)
			return errors.Join(err, os.WriteFile(copied, data, 0o700))
		}
		return nil
	})
}

// disconnect ends the connections to guests that have lost their memory. A client that only waits would never learn it.
func (h *host) disconnect(guests []string) {
	if h.ports != nil {
		h.ports.Reset(guests...)
	}
}
