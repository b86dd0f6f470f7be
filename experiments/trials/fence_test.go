package trials

import (
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"fermata/coordinator/history"
	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/fencing"
)

var partitions = flag.Int("partitions", 0, "number of further partitions in the tests of fencing, which end at random times")

const fenceLease = 3 * time.Second

// sighting is a frame that a guest has sent to a bridge of its node.
type sighting struct {
	at     time.Time // by the kernel
	node   string
	device int
}

// onlooker sees the frames that reach the bridges of all nodes from guests.
type onlooker struct {
	mu   sync.Mutex
	seen []sighting // guarded by mu
}

// observe starts an onlooker. No node may have guests yet.
func (r *rig) observe() *onlooker {
	o := &onlooker{}
	for i := range r.Nodes {
		node := fmt.Sprint("n", i+1)
		pid, err := r.AgentPID(node)
		if err != nil {
			r.Fatal(err)
		}
		fd, others, err := listenIn(pid)
		if err != nil {
			r.Fatal(err)
		}
		var reading sync.WaitGroup
		reading.Go(func() {
			for r.Context().Err() == nil {
				o.read(fd, node, others)
			}
		})
		r.Cleanup(func() {
			reading.Wait()
			_ = unix.Close(fd) // nothing was written
		})
	}
	return o
}

// listenIn returns a packet socket for all devices in the network namespace of a process, and the indices of
// the devices that it has now.
func listenIn(pid int) (fd int, devices []int, err error) {
	ns, err := netns.GetFromPid(pid)
	if err != nil {
		return 0, nil, err
	}
	defer ns.Close()
	var entering sync.WaitGroup
	entering.Go(func() {
		runtime.LockOSThread() // and never unlock, so that the thread ends with this goroutine
		if err = netns.Set(ns); err != nil {
			return
		}
		var links []netlink.Link
		if links, err = netlink.LinkList(); err != nil {
			return
		}
		for _, l := range links {
			devices = append(devices, l.Attrs().Index)
		}
		const allProtocols = unix.ETH_P_ALL << 8 // in network byte order
		if fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, allProtocols); err == nil {
			err = errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1),
				unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 16<<20),
				unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100_000}))
		}
	})
	entering.Wait()
	return fd, devices, err
}

// read waits for a frame, and records it if it has arrived through another device than others.
func (o *onlooker) read(fd int, node string, others []int) {
	oob := make([]byte, 64)
	_, n, _, from, err := unix.Recvmsg(fd, make([]byte, 1), oob, 0)
	link, _ := from.(*unix.SockaddrLinklayer)
	if err != nil || link == nil || link.Pkttype == unix.PACKET_OUTGOING || slices.Contains(others, link.Ifindex) {
		return
	}
	messages, _ := unix.ParseSocketControlMessage(oob[:n])
	if len(messages) != 1 {
		return
	}
	var at unix.Timespec
	if _, err := binary.Decode(messages[0].Data, binary.NativeEndian, &at); err == nil {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.seen = append(o.seen, sighting{time.Unix(at.Unix()), node, link.Ifindex})
	}
}

// since returns the sightings after a time, in their order.
func (o *onlooker) since(t time.Time) []sighting {
	o.mu.Lock()
	defer o.mu.Unlock()
	seen := slices.DeleteFunc(slices.Clone(o.seen), func(s sighting) bool { return s.at.Before(t) })
	slices.SortFunc(seen, func(a, b sighting) int { return a.at.Compare(b.at) })
	return seen
}

// awaitFrames waits until a node gets new frames both from an uplink and from a card on a bridge.
func (r *rig) awaitFrames(o *onlooker, node string) {
	r.Helper()
	begun := time.Now()
	err := labrun.Poll(r.Context(), bootBudget, "frames from two devices of "+node, func() (bool, error) {
		frames := map[int]int{}
		for _, s := range o.since(begun) {
			if s.node == node {
				frames[s.device]++
			}
		}
		enough := 0
		for _, n := range frames {
			enough += min(n/10, 1)
		}
		return enough == 2, nil
	})
	if err != nil {
		r.Fatal(err)
	}
}

// moves counts how often the node changes from one sighting to the next. With one incarnation at a time, it
// changes at most once for each restart. gap is the time without frames at the first change.
func moves(seen []sighting) (n int, gap time.Duration) {
	for i := 1; i < len(seen); i++ {
		if seen[i].node != seen[i-1].node {
			n++
			if n == 1 {
				gap = seen[i].at.Sub(seen[i-1].at)
			}
		}
	}
	return n, gap
}

// awaitHeartbeat waits until a node has registered again. From then on, it is not lost.
func (r *rig) awaitHeartbeat(node string) {
	r.Helper()
	begun := time.Now()
	err := labrun.Poll(r.Context(), stepBudget, "a heartbeat of "+node, func() (bool, error) {
		type seen struct {
			Name string
			At   time.Time `json:"last_seen"`
		}
		var list struct{ Nodes []seen }
		r.must(&list, "node", "list", "-o", "json")
		return slices.ContainsFunc(list.Nodes, func(n seen) bool { return n.Name == node && n.At.After(begun) }), nil
	})
	if err != nil {
		r.Fatal(err)
	}
}

// partition is the case that a node is cut off.
type partition struct {
	agent, plane syscall.Signal // what the node's processes get at the same time; 0: nothing
	replaced     bool           // the lab replaces an agent that was killed
	lasts        time.Duration  // 0: until the cluster has been restarted elsewhere
}

func (p partition) String() string {
	return fmt.Sprintf("agent: %s, data plane: %s, agent replaced: %t, for %s", p.agent, p.plane, p.replaced, p.lasts)
}

// try cuts off the node of the guest, and connects it again. It returns how many more changes of the node
// the onlooker has seen than there were restarts, and whether the guest's QEMU had ended before its node
// was back.
func (r *rig) try(o *onlooker, p partition) (surplus int, ended bool) {
	r.Helper()
	ctx, guest := r.Context(), r.awaitCalm()[0]
	begun := time.Now()
	r.awaitFrames(o, guest.Node)
	agent, err1 := r.AgentPID(guest.Node)
	plane, err2 := r.DataPlanePID(guest.Node)
	if err := errors.Join(err1, err2); err != nil {
		r.Fatal(err)
	}
	heal := sync.OnceValue(func() error {
		for _, pid := range []int{r.PID(), agent, plane} {
			_ = syscall.Kill(pid, syscall.SIGCONT) // it may have been killed
		}
		return r.Plug(ctx, guest.Node, true)
	})
	defer heal()
	errs := []error{r.Plug(ctx, guest.Node, false)}
	if !p.replaced {
		errs = append(errs, syscall.Kill(r.PID(), syscall.SIGSTOP))
	}
	if err := errors.Join(append(errs, syscall.Kill(agent, p.agent), syscall.Kill(plane, p.plane))...); err != nil {
		r.Fatal(err)
	}
	if time.Sleep(p.lasts); p.lasts == 0 {
		done := r.awaitEvent(history.Recovery+history.Done, begun)
		if p.agent == syscall.SIGKILL && !p.replaced {
			steps := []time.Time{r.awaitEvent(history.NodeLost, begun).Time, done.Operation.Begun, done.Time}
			if !slices.IsSortedFunc(steps, time.Time.Compare) {
				r.Errorf("%v: want the loss of the node, the recovery's start and its end in this order", steps)
			}
		}
		r.awaitFrames(o, map[string]string{"n1": "n2", "n2": "n1"}[guest.Node])
	}
	state := labrun.ProcessState(guest.PID)
	if err := heal(); err != nil {
		r.Fatal(err)
	}
	r.awaitHeartbeat(guest.Node)
	r.awaitFrames(o, r.awaitCalm()[0].Node)
	restarts, err := r.Events(ctx, history.Recovery+history.Done, begun)
	if err != nil {
		r.Fatal(err)
	}
	n, gap := moves(o.since(begun))
	r.Logf("%s: %d restarts, %d changes of the node, the first after %s without frames", p, len(restarts), n, gap.Round(time.Millisecond))
	return n - len(restarts), state == 0 || state == 'Z'
}

// TestLong_Fence_NeverTwoIncarnations cuts off the node of a guest that keeps sending through an uplink and through a
// card on a bridge. The cluster restarts on the other node, and the partition ends. It takes about 1 minute.
func TestLong_Fence_NeverTwoIncarnations(t *testing.T) {
	r := newRig(t, 2, "--bridge", "office", "--lease", fenceLease.String())
	r.start()
	o := r.observe()
	r.bringSmall(guests.DiskGuest{Script: "ping -q -i 0.02 10.77.0.255 & ping -q -i 0.02 10.78.0.255"},
		"    nics: [{network: lan}, {network: side}]\n", `
networks: [{name: lan, uplink: office, outside: allow}, {name: side, bridge: office}]
policies: {recovery: {mode: auto, attempts: 1000, back_off: 100ms, reset_after: 0s}}
`)
	r.awaitFrames(o, r.awaitCalm()[0].Node)
	try := func(p partition) (surplus int, ended bool) {
		t.Helper()
		r.awaitCalm()
		r.checkpoint() // ends the row of attempts, so that no recovery has to wait
		return r.try(o, p)
	}
	cases := []partition{
		{agent: syscall.SIGKILL},
		{plane: syscall.SIGSTOP},
		{agent: syscall.SIGKILL, plane: syscall.SIGKILL, replaced: true},
	}
	// The lease ends between two thirds of its length and its whole length after the cut.
	deadlines := []time.Duration{fenceLease * 2 / 3, fenceLease, fencing.Isolate.Wait(fenceLease)}
	for i := range *partitions {
		p := partition{agent: []syscall.Signal{0, syscall.SIGSTOP, syscall.SIGKILL}[(i+i/3)%3], lasts: rand.N(3 * fenceLease)}
		if i < 4*len(deadlines) {
			p.lasts = deadlines[i%3] + time.Duration(i/3%2*2-1)*time.Second
		}
		cases = append(cases, p)
	}
	for _, p := range cases {
		if surplus, ended := try(p); surplus > 0 || ended && p.lasts == 0 {
			t.Errorf("%s: %d changes of the node without a restart; the isolated guest has ended: %t", p, surplus, ended)
		}
	}
	r.awaitEvent(history.Fenced, time.Time{})

	setFence := func(policy fencing.Policy) {
		r.must(nil, "cluster", "policy", "set", r.cluster, "--fence", policy.String())
		r.awaitCalm()
		r.must(nil, "rollback", r.cluster)
	}
	if *partitions > 0 {
		setFence(fencing.End)
		if surplus, ended := try(partition{agent: syscall.SIGSTOP}); surplus > 0 || !ended {
			t.Errorf("fence: end: %d changes of the node without a restart; the old guest has ended: %t", surplus, ended)
		}
	}
	setFence(fencing.Off)
	if surplus, _ := try(partition{}); surplus <= 0 {
		t.Error("without fencing, the onlooker sees only one incarnation at a time, so it proves nothing")
	}
}
