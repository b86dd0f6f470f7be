package wire

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/port"
	"fermata/nodeagent/fencer"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// joinPlane is a data plane that can only join cards.
type joinPlane struct {
	dataplane.Plane
	joined func()
}

func (p joinPlane) Join(cfg fabric.PortConfig) error {
	p.joined()
	return errors.Join(cfg.FabricEnd.Close(), cfg.GuestEnd.Close())
}

// The process runs out of descriptors after the first card. The caller must get that card, or it
// could not close it.
func TestMakeCards_ReturnsTheCardsMadeBeforeAnError(t *testing.T) {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	setLimit := func(l unix.Rlimit) {
		if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &l); err != nil {
			t.Error(err)
		}
	}
	w := &Wire{Plane: joinPlane{joined: func() { setLimit(unix.Rlimit{Cur: 3, Max: limit.Max}) }}}
	cards, err := w.MakeCards(&guest.Guest{Cluster: "c", Spec: &api.GuestSpec{Name: "g", Nics: []*api.NICSpec{
		{Name: "nic0", Network: "net", Mac: "52:54:00:00:00:01"}, {Name: "nic1", Network: "net", Mac: "52:54:00:00:00:02"},
	}}})
	setLimit(limit)
	if !errors.Is(err, unix.EMFILE) || len(cards) != 1 {
		t.Errorf("%d cards, %v; want the first card and %v", len(cards), err, unix.EMFILE)
	}
	if err := CloseCards(cards); err != nil {
		t.Error(err)
	}
}

// forgetfulPlane is a data plane that fails to take recorded frames once.
type forgetfulPlane struct {
	joinPlane
	refused  bool
	injected int
}

func (p *forgetfulPlane) Inject(_ string, _ fabric.PortKey, frames [][]byte) error {
	if !p.refused {
		p.refused = true
		return errors.New("refused by the test")
	}
	p.injected += len(frames)
	return nil
}

func (p *forgetfulPlane) Belongs(string, string, dataplane.Process) error { return nil }

// wiredMachine is a machine with a card.
type wiredMachine struct{ guest.Machine }

func (wiredMachine) NICFiles(string) (near, far *os.File, err error) { return port.NewPair() }
func (wiredMachine) PID() int                                        { return 0 }
func (wiredMachine) ConsolePath() string                             { return "" }

// newHost returns a node with a cluster c that was not released.
func newHost(t *testing.T) *guest.Host {
	t.Helper()
	j, err := journal.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := j.Close(); err != nil {
			t.Error(err)
		}
	})
	host := guest.NewHost(guest.Config{Node: "n1", Journal: j, Log: hclog.NewNullLogger()})
	host.Load(map[string]journal.Cluster{"c": {Name: "c"}})
	return host
}

// newGuest returns a guest of cluster c with a card.
func newGuest(t *testing.T) *guest.Guest {
	t.Helper()
	return &guest.Guest{Cluster: "c", Dir: t.TempDir(), Machine: wiredMachine{}, Spec: &api.GuestSpec{
		Name: "g", Nics: []*api.NICSpec{{Name: "nic0", Network: "net", Mac: "52:54:00:00:00:01"}},
	}}
}

// A card may be joined to a new data plane before its recorded frames can be injected. The next attempt
// must inject them, and a further one must not do so again.
func TestRejoinGuest_InjectsWhatAnEarlierAttemptDidNot(t *testing.T) {
	host, g := newHost(t), newGuest(t)
	if err := os.WriteFile(recordedPath(g.Dir, "nic0"), fabric.EncodeFrames([][]byte{make([]byte, 60)}), 0o600); err != nil {
		t.Fatal(err)
	}
	plane := &forgetfulPlane{joinPlane: joinPlane{joined: func() {}}}
	w := &Wire{Config: Config{Host: host}, Plane: plane}
	if _, err := w.RejoinGuest(host.Cluster("c"), g, Known{}); err == nil {
		t.Fatal("the guest was joined although its recorded frames could not be injected")
	}
	for range 2 {
		known := Known{{Guest: "g", NIC: "nic0"}: {PortStats: fabric.PortStats{Injected: uint64(plane.injected)}}}
		if n, err := w.RejoinGuest(host.Cluster("c"), g, known); n != 1 || err != nil {
			t.Errorf("%d frames injected, %v; want the recorded frame", n, err)
		}
	}
	if plane.injected != 1 {
		t.Errorf("the recorded frame was injected %d times, want once", plane.injected)
	}
}

// emptyPlane is a data plane that has just replaced another one. It records the calls.
type emptyPlane struct {
	joinPlane
	calls []string
}

func (p *emptyPlane) note(call string) error { p.calls = append(p.calls, call); return nil }

func (p *emptyPlane) Incarnation() string                             { return "new" }
func (p *emptyPlane) ContinueCluster(string, uint64, uint64) error    { return p.note("cluster") }
func (p *emptyPlane) SetPeers(string, []fabric.Peer) error            { return p.note("peers") }
func (p *emptyPlane) Fence([]fencer.Order) error                      { return nil }
func (p *emptyPlane) Ungate(string, string) error                     { return p.note("ungate") }
func (p *emptyPlane) Belongs(string, string, dataplane.Process) error { return nil }
func (p *emptyPlane) ClusterStats(string) (fabric.ClusterStats, error) {
	return fabric.ClusterStats{}, nil
}

// Other nodes may have kept frames for the guests. They send them as soon as they are peers, so the cards
// must have joined the new data plane by then.
func TestRewire_JoinsCardsBeforePeers(t *testing.T) {
	host := newHost(t)
	plane := &emptyPlane{}
	plane.joined = func() { _ = plane.note("card") }
	w := &Wire{Config: Config{Host: host}, Plane: plane, Fencer: fencer.New(host.Log)}
	c := host.Cluster("c")
	c.Complete(newGuest(t))
	if err := w.Rewire(c); err != nil {
		t.Fatal(err)
	}
	if want := []string{"cluster", "card", "peers"}; !slices.Equal(plane.calls, want) {
		t.Errorf("calls %v, want %v", plane.calls, want)
	}
}

// The error must name each uplink that cannot be opened, because none may keep another from being opened.
func TestOpenUplinks_TriesEach(t *testing.T) {
	w := &Wire{Config: Config{Host: guest.NewHost(guest.Config{Node: "n1"})}}
	allow := api.Outside_OUTSIDE_ALLOW
	uplinks := []journal.Uplink{{Network: "first", Bridge: "x", Outside: allow}, {Network: "second", Bridge: "x", Outside: allow}}
	err := w.OpenUplinks(journal.Cluster{Name: "c", Uplinks: uplinks}, nil)
	if err == nil || !strings.Contains(err.Error(), "first") || !strings.Contains(err.Error(), "second") {
		t.Errorf("open two uplinks to a bridge that does not exist: %v, want an error that names both networks", err)
	}
}

// Errors that a later round can avoid must not have the class internal.
func TestFault(t *testing.T) {
	for err, want := range map[error]fault.Class{
		fabric.ErrOrphan:         fault.Aborted,
		fabric.ErrChannelFull:    fault.Aborted,
		fabric.ErrOverrun:        fault.Aborted,
		fabric.ErrNotDrained:     fault.Deadline,
		fabric.ErrUnknownCluster: fault.NotFound,
		fabric.ErrNotCut:         fault.Internal,
	} {
		if got := fault.ClassOf(Fault(fmt.Errorf("nic g/n: %w", err))); got != want {
			t.Errorf("class of %v is %s, want %s", err, got, want)
		}
	}
	if err := Fault(nil); err != nil {
		t.Error(err)
	}
}

// silentPlane is a data plane that hangs.
type silentPlane struct{ dataplane.Plane }

func (silentPlane) Ungate(string, string) error { return context.DeadlineExceeded }

// socketMachine is a machine with one card, whose socket outlasts the calls.
type socketMachine struct {
	guest.Machine
	socket int
}

func (m socketMachine) NICFiles(string) (near, far *os.File, _ error) {
	one, errOne := unix.Dup(m.socket)
	other, errOther := unix.Dup(m.socket)
	return os.NewFile(uintptr(one), "near"), os.NewFile(uintptr(other), "far"), errors.Join(errOne, errOther)
}

func TestUngate_FreesQEMUIfTheDataPlaneHangs(t *testing.T) {
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0) // it blocks, as in a cut
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Close(socket) }()
	g := newGuest(t)
	g.Machine, g.NICs = socketMachine{socket: socket}, g.Spec.Nics
	if err := (&Wire{Plane: silentPlane{}}).Ungate(g); err == nil {
		t.Error("the gate counts as open")
	}
	if flags, err := unix.FcntlInt(uintptr(socket), unix.F_GETFL, 0); err != nil || flags&unix.O_NONBLOCK == 0 {
		t.Errorf("QEMU still waits for room: flags %#x, %v", flags, err)
	}
}
