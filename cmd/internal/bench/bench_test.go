package bench

import (
	"encoding/json"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func figure(values ...float64) (f Figure) {
	for _, v := range values {
		f.add(v)
	}
	return f
}

func about(v float64) Figure { return figure(0.99*v, v, 1.01*v) }

func TestFigure_HasValuesOrAReason(t *testing.T) {
	given := figure(1)
	given.giveUp("why")
	given.add(2)
	for want, f := range map[string]Figure{
		`{"n":4,"median":2.5,"lower_quartile":1.25,"upper_quartile":4.5,"min":-1,"max":9,"values":[9,-1,2,3]}`: figure(
			9, -1, 2, 3),
		`{"n":0,"not_measured":"why"}`: given,
	} {
		if got, err := json.Marshal(f); string(got) != want {
			t.Errorf("got %s (%v), want %s", got, err, want)
		}
	}
}

func TestLossOf(t *testing.T) {
	at := func(s int64, written uint64) reading { return reading{at: time.Unix(s, 0), written: written} }
	// At 100 MiB/s, the five seconds in between have brought the work of two.
	lost, usual, err := lossOf(span{at(0, 0), at(1, 110)}, span{at(6, 310), at(8, 500)})
	if err != nil || math.Abs(lost-3) > 1e-9 || usual != 100 {
		t.Errorf("lost %g s at %g MiB/s (%v), want 3 at 100", lost, usual, err)
	}
	if _, _, err := lossOf(span{at(0, 0), at(1, 100)}, span{at(6, 0), at(7, 100)}); err == nil {
		t.Error("a guest that has begun anew has a loss")
	}
}

func TestAddDirect_NeedsEveryNode(t *testing.T) {
	var r Report
	r.addDirect([]*api.StorageProbe{
		{Node: "a", WriteUs: 2e6, ReadUs: 1e6}, {Node: "b", WriteUs: 1e6, Problem: "input/output error"},
	}, 100<<20)
	if r.WriteRate.Median != 100 || r.ReadRate.N != 0 || r.ReadRate.NotMeasured != "node b: input/output error" {
		t.Errorf("write %+v, read %+v", r.WriteRate.Spread, r.ReadRate)
	}
	var table strings.Builder
	if err := r.WriteTable(&table); !strings.Contains(table.String(), "direct read: not measured: node b: input/") {
		t.Errorf("%v:\n%s", err, &table)
	}
}

func TestAddMetadata_TakesTheSlowestNodeAndNeedsAll(t *testing.T) {
	var r Report
	probes := []*api.StorageProbe{
		{Metadata: &api.MetadataTimes{LookupNs: 2500}}, {Metadata: &api.MetadataTimes{LookupNs: 1000}}, {Node: "c"},
	}
	if r.addMetadata(probes[:2]); r.Lookup.Median != 2.5 {
		t.Errorf("%+v", r.Lookup.Spread)
	}
	if r.addMetadata(probes); r.Lookup.N != 0 || !strings.Contains(r.Commit.NotMeasured, "node c: its agent") {
		t.Errorf("with an old agent: %+v", r)
	}
}

func TestGoesOn(t *testing.T) {
	for _, c := range []struct {
		asked, want int
		each        time.Duration
	}{{0, 3, time.Hour}, {0, 6, 10 * time.Second}, {0, 9, time.Second}, {1, 1, 0}, {20, 20, time.Hour}} {
		done := 0
		for (options{rounds: c.asked}).goesOn(done, time.Duration(done)*c.each, time.Minute) {
			done++
		}
		if done != c.want {
			t.Errorf("%+v: %d rounds", c, done)
		}
	}
}

func TestFitting(t *testing.T) {
	for first, want := range map[time.Duration]int64{5 * time.Second: 512, 10 * time.Second: 204, time.Hour: 16} {
		if got := (options{mib: 512, mayShrink: true}).fitting(first); got != want {
			t.Errorf("after %s: %d MiB, want %d", first, got, want)
		}
	}
	if got := (options{mib: 512}).fitting(time.Hour); got != 512 {
		t.Errorf("%d MiB instead of the user's size", got)
	}
}

func TestChoose(t *testing.T) {
	all := map[string]*api.NodeInfo{}
	for _, name := range strings.Fields("a b kvm busy job lost old cordoned unmounted full huge") {
		all[name] = &api.NodeInfo{Name: name, Alive: true, Features: api.Features(), MemoryFreeBytes: 900 << 20}
	}
	all["kvm"].Kvm, all["lost"].Alive, all["old"].Features, all["cordoned"].Cordon = true, false, nil, "fan"
	all["busy"].Guests, all["job"].Jobs = []*api.GuestStatus{{Cluster: "sim"}}, []*api.Job{{}}
	all["unmounted"].RepositoryProblem, all["full"].MemoryFreeBytes, all["huge"].HugePageBytes = "gone", 512<<20, 1<<30
	for _, c := range []struct {
		nodes, on string
		class     fault.Class
		want      string
	}{
		{"busy job lost old cordoned unmounted full a b kvm", "", fault.None, "[kvm a] "},
		{"busy a", "", fault.None, "[a] the benchmark shares the repository and the network with 1 running cluster"},
		{"a job", "job a", fault.None, "[job a] the benchmark takes processors and capture_mib from the guests or jobs"},
		{"old busy job", "", fault.Busy, "--on"},
		{"", "", fault.Unavailable, "no node"},
		{"a", "b", fault.NotFound, "no node b"},
		{"old", "", fault.Mismatch, "too old"},
		{"a full", "a full", fault.NoSpace, "512 MiB of memory free"},
		{"huge", "huge", fault.NoSpace, "needs 1 GiB"},
	} {
		var nodes []*api.NodeInfo
		for _, name := range strings.Fields(c.nodes) {
			nodes = append(nodes, all[name])
		}
		chosen, err := choose(nodes, options{nodes: strings.Fields(c.on), mib: 512})
		got := "[" + strings.Join((&plan{nodes: chosen}).names(), " ") + "] " + disturbance(nodes, chosen)
		if err != nil {
			got = err.Error()
		}
		if fault.ClassOf(err) != c.class || !strings.Contains(got, c.want) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestCheckRoom(t *testing.T) {
	for probe, want := range map[*api.StorageProbe]fault.Class{
		{SizeBytes: 1000, FreeBytes: 200}: fault.None,
		{SizeBytes: 1000, FreeBytes: 199}: fault.NoSpace,
		{}:                                fault.None,
		{Problem: "no answer"}:            fault.Unavailable,
	} {
		if err := checkRoom(probe, 100); fault.ClassOf(err) != want {
			t.Errorf("%v: %v, want class %s", probe, err, want)
		}
	}
}

func TestAdvise_FollowsTheFigures(t *testing.T) {
	for _, c := range []struct {
		want, says string
		change     func(*Report, *Node)
	}{
		{"every transient", "every 6m56s", func(*Report, *Node) {}},
		{"accel every transient", "n1 emulates", func(_ *Report, n *Node) { n.Accel = "tcg" }},
		{"guest_memory every transient", "doctor", func(_ *Report, n *Node) { n.HugePageBytes = 0 }},
		{"every transient", "", func(_ *Report, n *Node) { n.HugePageBytes, n.TransparentHugePages = 0, true }},
		{"every spill_dir transient", "wait 1.0 s", func(_ *Report, n *Node) { n.Spills = false }},
		{"--size transient", "noise of 603 ms", func(r *Report, _ *Node) { r.Noise = about(-600) }},
		{"--rounds transient", "", func(r *Report, _ *Node) { r.Lost = figure(1000) }},
		{"every --mode transient", "lose 400 ms", func(r *Report, _ *Node) { r.StopLost = about(400) }},
		{"every transient", "", func(r *Report, _ *Node) { r.StopLost = figure(300, 400, 2000) }},
		{"every transient", "", func(r *Report, _ *Node) { r.StopLost.giveUp("no room") }},
		{"every transient", "", func(r *Report, _ *Node) { r.StopLost, r.Noise = about(700), about(400) }},
		{"every capture_mib transient", "other 384 MiB", func(_ *Report, n *Node) { n.CaptureBytes = 128 << 20 }},
		{"every tier.dir", "83 %", func(_ *Report, n *Node) { n.HasTier = false }},
		{"every vcpus", "only 25 %", func(r *Report, _ *Node) { r.WriteRate = about(4000) }},
		{"every transient", "94 %", func(r *Report, _ *Node) { r.WriteRate, r.Idle = about(1740), about(200) }},
		{"every prepare", "take 360 ms", func(r *Report, _ *Node) {
			r.WriteRate, r.Idle, r.IdleResumed, r.Commit = about(4000), about(400), about(360), about(900)
		}},
		{"every metadata", "About 300 ms", func(r *Report, _ *Node) {
			r.WriteRate, r.Idle, r.IdleResumed = about(4000), about(400), about(220)
			r.IdleCommit, r.Commit = about(100), about(100_000)
		}},
		{"every --size", "storing itself", func(r *Report, _ *Node) { r.Idle, r.IdleResumed = about(400), about(9) }},
		{"every storage.mib_per_s", "takes 4000", func(r *Report, n *Node) {
			r.WriteRate, n.WriteLimit = about(4000), 1<<30
		}},
		{"every transient no_pacing", "2.0 times", func(r *Report, _ *Node) { r.StoreRate = about(500) }},
		{"every storage.direct", "page cache", func(r *Report, _ *Node) {
			r.WriteRate.giveUp("no O_DIRECT")
			r.ReadRate.giveUp("no O_DIRECT")
		}},
		{"every transient --eager", "after 300 ms", func(r *Report, _ *Node) { r.Restart = about(300) }},
		{"every transient transport", "6000 MiB/s", func(r *Report, _ *Node) { r.KernelRate = about(6000) }},
		{"every transient transport", "900 MiB/s", func(r *Report, _ *Node) {
			r.FabricRate, r.KernelRate = about(200), about(900)
			r.KernelRate.N = 1
		}},
		{"every transient kernel_network fabric_plaintext", "200 MiB/s", func(r *Report, _ *Node) {
			r.FabricRate = about(200)
		}},
	} {
		r := &Report{
			SizeBytes: 512 << 20, Lost: about(1000), StopLost: about(1000), StopPause: about(200), Noise: about(10),
			Durable: about(500), StoreRate: about(1000), RestingStoreRate: about(1000), WriteRate: about(1200),
			ReadRate: about(1200), Restart: about(900), EagerRestart: about(900), FabricRate: about(2000),
			Nodes: []Node{{Name: "n1", Accel: "kvm", HugePageBytes: 2 << 20, CaptureBytes: 1 << 30, Direct: true,
				HasTier: true, Spills: true}},
		}
		c.change(r, &r.Nodes[0])
		var settings []string
		var texts string
		for _, a := range advise(r) {
			settings, texts = append(settings, a.Setting), texts+a.Text+"\n"
		}
		if !slices.Equal(settings, strings.Fields(c.want)) || !strings.Contains(texts, c.says) {
			t.Errorf("advice on %v, want %s with %q:\n%s", settings, c.want, c.says, texts)
		}
	}
}
