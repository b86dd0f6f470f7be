package gateway

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	stacklog "gvisor.dev/gvisor/pkg/log"

	"fermata/internal/tether"
	"fermata/nodeagent/internal/helperproc"
	"fermata/protocol/subnet"
)

// Verb is the first argument with which this binary runs Main.
const Verb = "gateway"

// The descriptors that the process inherits. Those of forwarded ports follow, and then that of the site port.
const (
	wireFD = 3 + iota
	controlFD
	firstForwardFD
)

// maxProcessors bounds the processors that guests can keep busy through one gateway.
const maxProcessors = 2

// Settings is what the process of a gateway reads from its standard input.
type Settings struct {
	Network subnet.Network `json:"network"`
	Allow   []Rule         `json:"allow"`
	UID     uint32         `json:"uid"` // 0: the agent's user
	GID     uint32         `json:"gid"`

	Others []subnet.Network `json:"others,omitempty"` // see Config

	SitePort bool `json:"site_port,omitempty"` // Start sets it if Files has one
}

// Files are the sockets that the process of a gateway inherits; see Config.
type Files struct {
	Wire, Control *os.File
	Forwards      []*os.File
	SitePort      *os.File // may be nil
}

// Start runs this binary as a gateway, which ends when the other end of its wire is closed. title appears in the
// list of processes. The caller still owns the files.
func Start(title string, s Settings, f Files) error {
	s.SitePort = f.SitePort != nil
	settings, err := json.Marshal(s)
	if err != nil {
		return err
	}
	cmd := helperproc.Command(helperproc.Self, Verb, title)
	helperproc.Isolate(cmd)
	cmd.Stdin = bytes.NewReader(settings)
	cmd.ExtraFiles = append([]*os.File{f.Wire, f.Control}, f.Forwards...)
	if s.SitePort {
		cmd.ExtraFiles = append(cmd.ExtraFiles, f.SitePort)
	}
	if err := helperproc.Start(cmd); err != nil {
		return err
	}
	helperproc.Reap(context.Background(), cmd)
	return nil
}

// Main is the main function of the process that Start starts.
func Main(ctx context.Context, title string) error {
	stacklog.SetTarget(stackLog{helperproc.Begin(Verb).With("network", title)})
	runtime.GOMAXPROCS(min(runtime.GOMAXPROCS(0), maxProcessors))
	g, err := inherited()
	if err != nil {
		return fmt.Errorf("gateway of %s, which only an agent can start: %w", title, err)
	}
	return g.Run(ctx)
}

// stackLog logs the warnings of the network stack, which would print them as text.
type stackLog struct{ log hclog.Logger }

func (s stackLog) Emit(_ int, _ stacklog.Level, _ time.Time, format string, args ...any) {
	s.log.Warn("the network stack reports a problem", "problem", fmt.Sprintf(format, args...))
}

func inherited() (*Gateway, error) {
	control, err := listenerAt(controlFD)
	if err != nil {
		return nil, err
	}
	var s Settings
	if err := json.NewDecoder(os.Stdin).Decode(&s); err != nil {
		return nil, fmt.Errorf("read settings: %w", err)
	}
	// If the node runs out of memory, a gateway is the cheapest process to lose (proc_pid_oom_score_adj(5)).
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0)
	if s.UID != 0 {
		err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(int(s.GID)), syscall.Setuid(int(s.UID)), tether.Renew())
		if err != nil {
			return nil, fmt.Errorf("become user %d: %w", s.UID, err)
		}
	}
	// os/exec has made the descriptor blocking.
	if err := syscall.SetNonblock(wireFD, true); err != nil {
		return nil, err
	}
	cfg := Config{
		Network: s.Network, Others: s.Others, Allow: s.Allow, Wire: os.NewFile(wireFD, "switch"), Control: control,
	}
	for i := range s.Network.Forwards {
		l, err := listenerAt(firstForwardFD + i)
		if err != nil {
			return nil, err
		}
		cfg.Forwards = append(cfg.Forwards, l)
	}
	if s.SitePort {
		if cfg.SitePort, err = listenerAt(firstForwardFD + len(cfg.Forwards)); err != nil {
			return nil, err
		}
	}
	return New(cfg)
}

func listenerAt(fd int) (net.Listener, error) {
	f := os.NewFile(uintptr(fd), "listener")
	l, err := net.FileListener(f)
	if err != nil {
		return nil, err
	}
	return l, f.Close()
}
