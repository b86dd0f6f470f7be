package trial

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"fermata/cmd/internal/publish"
)

// host is what a visit provides for commands on this machine.
type host struct {
	ports     *publish.Ports // nil: none are open
	temporary string         // for the files of tests, which must not outlive the guests' state; empty: none
	runs      atomic.Int64   // of tests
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
		Operator: v.Operator, Cluster: v.Cluster, Ports: v.File.Ports, Apart: v.SideBySide, Coordinators: v.Coordinators,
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

// disconnect ends the connections to guests that have lost their memory. A client that only waits would never learn it.
func (h *host) disconnect(guests []string) {
	if h.ports != nil {
		h.ports.Reset(guests...)
	}
}
