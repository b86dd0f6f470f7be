package trials

import (
	"strings"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// TestLong_Tier_OutsideKeepsItsConnection kills the node of a guest that has a TCP connection to a program outside, and
// sends it numbered datagrams, too. After the automatic recovery, the streams must be complete in both directions, and
// no datagram may have arrived twice. Datagrams to and from the dead node may be lost. It takes about 1 minute.
func TestLong_Tier_OutsideKeepsItsConnection(t *testing.T) {
	r := newTierRig(t, 3, 256, "--bridge", bridge, "--lease", fenceLease.String())
	r.imageFiles = guests.ImageFiles
	r.app.Count, r.app.Work, r.app.Tick = 3, guests.RunCanary, 0 // the first one is the outsider
	r.app.Canary = guests.Canary{Rate: 50, SizeBytes: 200, Wires: "udp+tcp", Every: reportEvery}
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(func(s string) string {
		s = strings.Replace(s, "  - name: lan\n",
			"  - name: lan\n    uplink: "+bridge+"\n    outside: hold-until-replicated\n", 1)
		return s[:strings.Index(s, "  - name: g1\n")] + s[strings.Index(s, "  - name: g2\n"):] +
			"policies: {checkpoint: {transient: 200ms, every: 1h}, recovery: {mode: auto}}\n"
	}))
	r.must(nil, "cluster", "start", r.cluster, "--on", "g2=n1,g3=n2")
	o, err := r.StartOutsider("n3", bridge, mustrun.GuestDir(t), 1, r.app, float64(r.app.Canary.Rate), t.Output())
	r.check(err)
	defer func() {
		if r.check(o.End()); t.Failed() {
			t.Logf("the outsider's last report: %+v", labrun.LastCanary(o.Report()))
			r.must(nil, "events")
		}
	}()
	receiveMore := func() {
		goal := labrun.LastCanary(o.Report()).Received + 4*uint64(r.app.Canary.Rate)
		r.until("datagrams outside", func() bool { return labrun.LastCanary(o.Report()).Received > goal })
	}
	receiveMore()

	begun := time.Now()
	r.check(r.WipeNodes(t.Context(), r.awaitCalm(), "n1"))
	t.Log(r.awaitEvent(history.Recovery+history.Done, begun).Text)
	receiveMore()
	r.check(o.StopSending())
	var s guests.Summary
	r.until("the counts of all canaries", func() bool {
		all := map[string][]byte{guests.Name(1): o.Report()}
		for _, name := range []string{guests.Name(2), guests.Name(3)} {
			all[name], err = r.Console(t.Context(), r.cluster, name, 0)
			r.check(err)
		}
		s, err = labrun.Summarise(all)
		r.check(err)
		return s.CanaryComplete
	})
	for pair, got := range s.Pairs {
		mayLose := pair.Wire == "udp" && (pair.From == guests.Name(1) || pair.To == guests.Name(1))
		if got.Received == 0 || got.Doubled > 0 || got.Lost < 0 || got.Lost > 0 && !mayLose {
			t.Errorf("%+v", got)
		}
	}
	if t.Logf("%+v", s.Totals); s.Totals.Broken > 0 || s.Totals.Corrupt > 0 {
		t.Error("a connection has broken, or has carried wrong data")
	}
}
