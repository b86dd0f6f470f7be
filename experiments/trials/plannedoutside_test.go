package trials

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"fermata/experiments/guests"
	"fermata/experiments/internal/release"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// bringWithOutsider starts a lab with a bridge, and a cluster with an uplink to it. The outsider plays the first guest.
// It gets the last node for itself, because the address of a bridge may change when the uplink comes or goes.
func (r *rig) bringWithOutsider(policy string) *labrun.Outsider {
	r.Helper()
	mustrun.Need(r, mustrun.UFFD)
	r.app.Work, r.app.Tick = r.app.Work|guests.RunCanary, 0
	r.app.Canary = guests.Canary{Rate: 100, SizeBytes: 200, Every: reportEvery}
	r.start()
	outside := fmt.Sprint("n", r.Nodes)
	r.must(nil, "node", "cordon", outside)
	r.must(nil, "cluster", "create", "-f", r.spec(func(s string) string {
		s = strings.Replace(s, "  - name: lan\n", "  - name: lan\n    uplink: "+bridge+"\n    outside: "+policy+"\n", 1)
		return s[:strings.Index(s, "  - name: g1\n")] + s[strings.Index(s, "  - name: g2\n"):]
	}))
	r.must(nil, "cluster", "start", r.cluster)
	o, err := r.StartOutsider(outside, bridge, mustrun.GuestDir(r), 1, r.app, float64(r.app.Canary.Rate), r.Output())
	r.check(err)
	r.Cleanup(func() {
		if r.check(o.End()); r.Failed() {
			r.Logf("the outsider's last report: %+v", labrun.LastCanary(o.Report()))
		}
	})
	return o
}

// countOutside ends the traffic, and returns what the outsider has received. It calls meanwhile until that is known.
func (r *rig) countOutside(o *labrun.Outsider, meanwhile func()) (got guests.Totals) {
	r.Helper()
	r.check(o.StopSending())
	r.until("the counts of the outsider", func() (complete bool) {
		meanwhile()
		got, complete = r.fromGuests(o, guests.Name(1))
		return complete
	})
	return got
}

// TestLong_Planned_Drains moves two guests from node to node, while they send numbered datagrams to a receiver outside,
// with outside: allow. None may arrive twice. The control is a release whose guests run on after the checkpoint of a
// drain. It takes about 3 minutes.
func TestLong_Planned_Drains(t *testing.T) {
	t.Run("control", func(t *testing.T) {
		mustrun.Need(t, mustrun.Tools)
		r := newRig(t, 4, "--bridge", bridge)
		var err error
		r.Fermata, err = release.Binary(t.Context(), "78b78aa6")
		r.check(err)
		if got, _ := r.drainOften(2); got.Doubled == 0 {
			t.Error("no datagram was received twice: the trial proves nothing")
		}
	})
	t.Run("final", func(t *testing.T) {
		const drains = 20
		got, final := newRig(t, 4, "--bridge", bridge).drainOften(drains)
		if got.Doubled+got.Corrupt > 0 || final != drains {
			t.Errorf("%d drains were final; want all, and no datagram twice or damaged", final)
		}
	})
}

// drainOften drains the nodes of the two guests in turn. It returns what the outsider has received, and how many
// drains were reported as final.
func (r *rig) drainOften(drains int) (got guests.Totals, final int) {
	r.app.Count = 3
	o := r.bringWithOutsider("allow")
	receiveMore := func() {
		for range 2 { // the first report may be an old one
			before := labrun.LastCanary(o.Report()).Received
			r.until("datagrams outside", func() bool { return labrun.LastCanary(o.Report()).Received > before })
		}
	}
	receiveMore()
	for i := range drains {
		node := r.awaitCalm()[i%2].Node
		c := r.drainNodes(node).only(r)
		if !c.Moved {
			r.Fatalf("drain %d: %+v", i+1, c)
		} else if c.Final {
			final++
		}
		r.check(r.Command(r.Context(), io.Discard, nil, "node", "uncordon", node))
		receiveMore()
	}
	got = r.countOutside(o, func() {})
	r.Logf("after %d drains, %d of them final, the outsider has received %+v", drains, final, got)
	return got, final
}

// TestLong_Planned_BusyGuest has a guest that rewrites its memory as fast as it can, and whose frames to the outside
// wait for a durable checkpoint. A final one must copy none of its pages, and let all those frames out, although the
// uplink ends at once. It takes about 1 minute.
func TestLong_Planned_BusyGuest(t *testing.T) {
	r := newRig(t, 3, "--bridge", bridge)
	r.app.Work, r.app.Writer = guests.RunDirty, guests.DefaultWriter()
	o := r.bringWithOutsider("hold-until-durable")
	r.until("datagrams outside", func() bool {
		r.checkpoint()
		return labrun.Sends(o.Report())
	})
	// releases runs a command while frames are held. They must leave without a further checkpoint.
	releases := func(command func()) {
		t.Helper()
		sender, before := guests.Name(2), uint64(0)
		r.until("a report of the guest", func() bool { before = r.sentBy(sender); return before > 0 })
		var sent uint64
		r.until("the guest to send", func() bool { sent = r.sentBy(sender); return sent > before+100 })
		if got := labrun.LastCanary(o.Report()).Received; got >= sent {
			t.Fatalf("%d of %d datagrams have left without a checkpoint", got, sent)
		}
		command()
		r.check(labrun.Poll(t.Context(), stepBudget, "the frames that were held", func() (bool, error) {
			return labrun.LastCanary(o.Report()).Received >= sent, nil
		}))
	}
	copied := func(flags ...string) uint64 {
		var taken struct {
			Guests []struct {
				Mode    string `json:"mode"`
				Kept    uint64 `json:"peak_buffer_bytes"`
				InPause uint64 `json:"copied_in_pause_bytes"`
			} `json:"guests"`
		}
		releases(func() { r.must(&taken, append([]string{"checkpoint", r.cluster, "-o", "json"}, flags...)...) })
		t.Logf("checkpoint %v: %+v", flags, taken.Guests)
		return taken.Guests[0].Kept + taken.Guests[0].InPause
	}
	if copied() == 0 {
		t.Error("an ordinary checkpoint has copied nothing: the trial proves nothing")
	}
	for _, mode := range []string{"auto", "live"} {
		if n := copied("--then", "stop", "--mode", mode); n > 0 {
			t.Errorf("a final checkpoint in mode %s has copied %d bytes", mode, n)
		}
		r.must(nil, "restart", r.cluster)
	}
	node := r.awaitCalm()[0].Node
	releases(func() { r.drainNodes(node) })
	releases(func() { r.drainNodes("n1", "n2", "--within", "1m") })
	r.must(nil, "node", "uncordon", node)
	r.awaitCalm()
	got := r.countOutside(o, func() { r.checkpoint() })
	if t.Logf("the outsider has received %+v", got); !got.Clean() {
		t.Error("want every datagram once and in order")
	}
}
