package trials

import (
	"strings"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// bridge is the name of the bridge through which the lab's nodes reach the outside.
const bridge = "office"

// fromGuests returns the sum of what the outsider o, which plays guest name, has received from the
// guests. complete is false before it has printed its counts.
func (r *rig) fromGuests(o *labrun.Outsider, name string) (t guests.Totals, complete bool) {
	r.Helper()
	s, err := labrun.Summarise(map[string][]byte{name: o.Report()})
	if err != nil {
		r.Fatal(err)
	}
	return s.Totals, len(s.Pairs) > 0
}

// sentBy returns how many datagrams a guest has last reported as sent.
func (r *rig) sentBy(guest string) uint64 {
	r.Helper()
	console, err := r.Console(r.Context(), r.cluster, guest, 0)
	if err != nil {
		r.Fatal(err)
	}
	return labrun.LastCanary(console).Sent
}

// TestLong_Outside_SeesNothingUndone rolls back guests that send numbered datagrams to a receiver outside the
// cluster, so that they send some of them twice. With hold-until-durable, the receiver must get each datagram exactly
// once. With allow, it gets some of them twice. It takes about 1 minute.
func TestLong_Outside_SeesNothingUndone(t *testing.T) {
	for _, policy := range []string{"hold-until-durable", "allow"} {
		t.Run(policy, func(t *testing.T) {
			mustrun.Need(t, mustrun.UFFD)
			r := newRig(t, 2, "--bridge", bridge)
			r.imageFiles = guests.ImageFiles
			r.app.Count, r.app.Work = 3, guests.RunCanary // the first one is the outsider, which ends the traffic
			r.app.Canary = guests.Canary{Rate: 50, SizeBytes: 200}
			r.start()
			r.must(nil, "cluster", "create", "-f", r.spec(func(s string) string {
				s = strings.Replace(s, "  - name: lan\n", "  - name: lan\n    uplink: "+bridge+"\n    outside: "+policy+"\n", 1)
				return s[:strings.Index(s, "  - name: g1\n")] + s[strings.Index(s, "  - name: g2\n"):]
			}))
			r.must(nil, "cluster", "start", r.cluster, "--on", "g2=n1,g3=n2")
			o, err := r.StartOutsider("n2", bridge, mustrun.GuestDir(t), 1, r.app, float64(r.app.Canary.Rate), t.Output())
			if err != nil {
				t.Fatal(err)
			}
			defer o.End()
			await := func(what string, is func() bool) {
				t.Helper()
				if err := labrun.Poll(t.Context(), bootBudget, what, func() (bool, error) { return is(), nil }); err != nil {
					t.Fatalf("%v; the outsider printed:\n%s", err, o.Report())
				}
			}
			// sendMore waits for two reports of guest 2. It has sent the datagrams between them after the call.
			sendMore := func() {
				for range 2 {
					before := r.sentBy(guests.Name(2))
					await("the guests to send", func() bool { return r.sentBy(guests.Name(2)) > before })
				}
			}

			// With hold-until-durable, nothing leaves the cluster before a checkpoint, not even
			// the first answers that the canaries need.
			await("datagrams outside", func() bool {
				r.checkpoint("--mode", "live")
				return labrun.Sends(o.Report())
			})
			r.checkpoint("--mode", "live")
			sendMore() // the rollback undoes these datagrams
			r.must(nil, "rollback", r.cluster, "--on", "g2=n1,g3=n2")
			sendMore()
			if err := o.StopSending(); err != nil {
				t.Fatal(err)
			}
			var got guests.Totals
			await("the counts of the outsider", func() (complete bool) {
				r.checkpoint("--mode", "live")
				got, complete = r.fromGuests(o, guests.Name(1))
				return complete
			})
			r.must(nil, "cluster", "show", r.cluster)
			t.Logf("%s: the outsider received %+v", policy, got)
			switch {
			case got.Received == 0:
				t.Error("nothing has left the cluster")
			case policy == "allow":
				if got.Doubled == 0 {
					t.Error("no datagram was received twice: the trial proves nothing")
				}
			case !got.Clean():
				t.Error("want every datagram once and in order")
			}
		})
	}
}

// TestLong_Unrecorded_GuestsOnABridge connects guests to bridges of their nodes, which VXLAN joins. The checkpoint must
// then be a barrier cut without being asked for one, and must name the network whose frames it does not contain. While
// the guests keep running, no datagram may be lost. After a rollback, datagrams may be lost, but none may arrive twice.
// It takes about 1 minute.
func TestLong_Unrecorded_GuestsOnABridge(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	r := newRig(t, 2, "--bridge", bridge)
	r.imageFiles = guests.ImageFiles
	r.app.Work = guests.RunCanary
	r.app.Canary = guests.Canary{Rate: 100, SizeBytes: 200, Length: 8 * time.Second, Wires: guests.AllWires}
	r.start()
	onBridge := func(s string) string {
		return strings.Replace(s, "  - name: lan\n", "  - name: lan\n    bridge: "+bridge+"\n", 1)
	}
	r.must(nil, "cluster", "create", "-f", r.spec(onBridge))
	r.must(nil, "cluster", "start", r.cluster, "--on", "g1=n1,g2=n2")
	r.sending()
	cp := r.checkpoint("--mode", "live")
	if cp.Cut != "barrier" || len(cp.Unrecorded) != 1 || cp.Unrecorded[0] != "lan" || len(cp.OffFabric) != 2 || len(cp.Networks) != 0 {
		t.Errorf("%+v: want a barrier cut that does not record network lan", cp)
	}
	if totals := r.counted(); !totals.Clean() {
		t.Errorf("after a checkpoint: %+v, want nothing lost", totals)
	}
	r.must(nil, "rollback", r.cluster, "--on", "g1=n2,g2=n1")
	totals := r.counted()
	t.Logf("after a rollback to %s: %+v", cp.ID, totals)
	if totals.Doubled != 0 || totals.Reordered != 0 || totals.Corrupt != 0 || totals.Broken != 0 {
		t.Errorf("after a rollback: %+v, want no errors but losses", totals)
	}
	r.wantHeadersOnTAPs()
	r.agentKeepsGuests()
	var shown struct {
		Guests []struct {
			NICs []struct {
				Bridge   string `json:"bridge"`
				Received uint64 `json:"frames_received"`
				Sent     uint64 `json:"frames_sent"`
			} `json:"nics"`
		} `json:"guests"`
	}
	r.must(&shown, "cluster", "show", r.cluster, "-o", "json")
	for _, g := range shown.Guests {
		if len(g.NICs) != 1 || g.NICs[0].Bridge != bridge || g.NICs[0].Received == 0 || g.NICs[0].Sent == 0 {
			t.Errorf("cards %+v: want one on the bridge, with frames sent and received", g.NICs)
		}
	}
}

// agentKeepsGuests kills the agent of n1. Its guests must keep running, and the new agent must
// find them, although their network cards are not connected to its data plane.
func (r *rig) agentKeepsGuests() {
	r.Helper()
	if err := r.RenewAgent(r.Context(), "n1", "", r.cluster, r.app.Count); err != nil {
		r.Error(err)
	}
	r.ticking(stepBudget)
}
