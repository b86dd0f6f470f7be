package dataplane

import (
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/impair"
	"fermata/protocol/subnet"
)

// ruleFor returns a rule for the frames between guests 1 and 2.
func ruleFor(id string, action impair.Action, lasts time.Duration) impair.Rule {
	r := impair.Rule{ID: id, Action: action, For: lasts}
	for guest := 1; guest <= 2; guest++ {
		r.Cards = append(r.Cards, impair.Card{Guest: guestName(guest), Network: "net", MAC: frame.MAC(mac(guest))})
	}
	return r
}

// newFaultNode returns a node with guests 1 and 2, whose data plane outlives its agent.
func newFaultNode(t *testing.T) (n *processNode, from, to *card) {
	t.Helper()
	n = newProcessNode(t, "n1")
	from, to = cluster(t, &n.planeNode)[0], newCard(t, 2, false)
	must(t, to.join(&n.planeNode, false))
	must(t, n.plane.Belongs(testCluster, guestName(1), Process{PID: os.Getpid()}))
	return n, from, to
}

func (n *processNode) awaitFault(id string, want impair.Status) {
	n.t.Helper()
	await(n.t, "the status of fault "+id, func() bool {
		s, err := n.plane.ReadFault(testCluster, id, false)
		must(n.t, err)
		return s != nil && *s == want
	})
}

func awaitFrames(t *testing.T, to *card, want ...uint64) {
	t.Helper()
	await(t, "frames", func() bool { return len(to.got()) >= len(want) })
	if got := to.got(); !slices.Equal(got, want) {
		t.Errorf("received %v, want %v", got, want)
	}
}

func TestFault_EndsWithoutAnAgent(t *testing.T) {
	n, from, to := newFaultNode(t)
	must(t, n.plane.BeginFault(testCluster, 1, ruleFor("f", impair.Hold, 300*time.Millisecond), false))
	n.client.Close()
	from.send(2)
	from.send(2)
	awaitFrames(t, to, 1, 2)
	n.connect()
	if s, err := n.plane.ReadFault(testCluster, "f", true); err != nil || s == nil || s.Active {
		t.Errorf("%+v, %v; want a fault that has ended", s, err)
	}
}

func TestFault_SurvivesAHandover(t *testing.T) {
	n, from, to := newFaultNode(t)
	drop := ruleFor("drop", impair.Drop, time.Hour)
	drop.Skip, drop.Count = 2, 2
	must(t, n.plane.BeginFault(testCluster, 1, drop, false))
	must(t, n.plane.BeginFault(testCluster, 1, ruleFor("hold", impair.Hold, time.Hour), false))
	for range 3 {
		from.send(2)
	}
	n.awaitFault("drop", impair.Status{Active: true, Hits: 1})
	n.upgrade(otherBuild(t))
	from.send(2)
	from.send(2)
	n.awaitFault("drop", impair.Status{Active: true, Hits: 2})
	n.awaitFault("hold", impair.Status{Active: true, Hits: 3})
	if p := portOf(t, &n.planeNode, 2); p.Waiting != 3 || p.Sent != 0 || p.Dropped.Fault != 2 {
		t.Errorf("%+v, want three frames that wait and two dropped ones", p)
	}
	_, err := n.plane.ReadFault(testCluster, "hold", true)
	must(t, err)
	awaitFrames(t, to, 1, 2, 5)
}

// An agent that does not know faults asks for a handover. Its build would lose the frames that they keep.
func TestFault_EndsBeforeADowngrade(t *testing.T) {
	n, from, to := newFaultNode(t)
	must(t, n.plane.BeginFault(testCluster, 1, ruleFor("f", impair.Hold, time.Hour), false))
	from.send(2)
	n.awaitFault("f", impair.Status{Active: true, Hits: 1})
	n.client.Close()
	older := otherBuild(t)
	if err := n.askForHandover(stateVersion, n.cfg.Settings, older); err != nil {
		t.Fatal(err)
	}
	awaitFrames(t, to, 1)
	await(t, "the successor", func() bool { return n.runs(older) })
}

func TestFault_IsRefused(t *testing.T) {
	n := newProcessNode(t, "n1")
	cluster(t, &n.planeNode)
	err := n.plane.BeginFault(testCluster, 1, ruleFor("f", "melt", time.Hour), true)
	if mustBe(t, err, impair.ErrRefused); err != nil && !contains(err, "melt") {
		t.Errorf("%v does not name the action", err)
	}
}

func TestFault_IsRefusedByAnOlderDataPlane(t *testing.T) {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: t.TempDir() + "/s", Net: "unix"})
	must(t, err)
	defer func() { must(t, l.Close()) }()
	near, err := net.DialUnix("unix", nil, l.Addr().(*net.UnixAddr))
	must(t, err)
	far, err := l.AcceptUnix()
	must(t, err)
	ended := make(chan struct{})
	go func() { // every build passes the requests that it does not know to cutCall
		defer close(ended)
		c := newConn(far)
		defer c.close()
		for in, err := readRequest(c); err == nil; in, err = readRequest(c) {
			_, _, unknown := cutCall(t.Context(), nil, in.request)
			_ = c.write(reply{Error: wireErrorOf(unknown)}, nil) // the client notices a failure
		}
	}()
	c := &Client{callBudget: testBudget, present: &clientSession{idle: []*conn{newConn(near)}}}
	err = c.BeginFault(testCluster, 1, ruleFor("f", impair.Drop, time.Hour), false)
	if mustBe(t, err, impair.ErrRefused); err != nil && !contains(err, "older build") {
		t.Errorf("%v does not name the cause", err)
	}
	if s, err := c.ReadFault(testCluster, "f", true); s != nil || err != nil {
		t.Errorf("read a fault: %+v, %v; want none", s, err)
	}
	must(t, near.Close())
	<-ended
}

func TestFault_KeepsFramesForTheHostAcrossAHandover(t *testing.T) {
	n, from, _ := newFaultNode(t)
	gateway, rule := attachGateway(t, n), ruleFor("f", impair.Hold, time.Hour)
	rule.Host, rule.To = true, []string{"host"}
	must(t, n.plane.BeginFault(testCluster, 1, rule, false))
	held := from.sendPacket(subnet.GatewayMAC(), "10.0.0.2", 1)
	n.awaitFault("f", impair.Status{Active: true, Hits: 1})
	n.upgrade(otherBuild(t))
	wantFrame(t, gateway, from.sendPacket(subnet.GatewayMAC(), "10.0.0.1", 2))
	_, err := n.plane.ReadFault(testCluster, "f", true)
	must(t, err)
	wantFrame(t, gateway, held)
}
