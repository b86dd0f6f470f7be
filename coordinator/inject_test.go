package coordinator_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

const hourMS = 3_600_000

func (c *client) inject(id string, f *api.Fault) (*api.Injection, error) {
	return c.Inject(c.rig.t.Context(), &api.InjectRequest{Cluster: "web", Fault: f, RequestId: id})
}

func (c *client) mustInject(id string, f *api.Fault) *api.Injection {
	c.rig.t.Helper()
	made, err := c.inject(id, f)
	if err != nil {
		c.rig.t.Fatal(err)
	}
	return made
}

func (c *client) injections() *api.Injections {
	c.rig.t.Helper()
	all, err := c.ListInjections(c.rig.t.Context(), &api.ListInjectionsRequest{Cluster: "web"})
	if err != nil {
		c.rig.t.Fatal(err)
	}
	return all
}

func (c *client) clearInjections(ids ...string) (*api.Injections, error) {
	return c.ClearInjections(c.rig.t.Context(), &api.ClearInjectionsRequest{Cluster: "web", Ids: ids})
}

// faultEntries returns what the history says about faults.
func (c *client) faultEntries() (lines []string) {
	c.rig.t.Helper()
	stream, err := c.ReadHistory(c.rig.t.Context(), &api.ReadHistoryRequest{Cluster: "web"})
	if err != nil {
		c.rig.t.Fatal(err)
	}
	for reply, err := stream.Recv(); err == nil; reply, err = stream.Recv() {
		for _, e := range reply.GetEntries() {
			if e.GetKind() == "inject-done" || e.GetKind() == "fault-ended" {
				lines = append(lines, e.GetKind()+" "+e.GetText())
			}
		}
	}
	return lines
}

// parts describes the active faults of each node.
func (l *rig) parts() string {
	var all []string
	for node, agent := range l.agents {
		for _, r := range agent.ActiveFaults("web") {
			part := fmt.Sprint(node, " ", r.GetFault().GetGuests())
			for _, link := range r.GetLinks() {
				part += " " + link.GetFrom() + link.GetTo()
			}
			all = append(all, part)
		}
	}
	slices.Sort(all)
	return strings.Join(all, "; ")
}

func TestInject_GivesEachNodeItsPart(t *testing.T) {
	l := newRig(t, "n1", "n2", "n3")
	c := l.ready(0)
	c.running("web", "a", "b", "c")
	a, b := []string{"a"}, []string{"b"}
	for want, f := range map[string]*api.Fault{
		"n1 [a]; n3 [c]":                     {Kind: "pause", Guests: []string{"a", "c"}},
		"n1 [a] ba ca; n2 [a] ab; n3 [a] ac": {Kind: "partition", Guests: a},
		"n2 [a]":                             {Kind: "drop", Guests: a, To: b, OneWay: true},
		"n1 [a]; n2 [a]":                     {Kind: "drop", Guests: a, To: b},
		"n1 []; n2 []; n3 []":                {Kind: "hold"},
	} {
		f.ForMs = hourMS
		made := c.mustInject("", f)
		if got := l.parts(); got != want || made.GetFault().GetSeed() == 0 || !made.GetActive() {
			t.Errorf("the parts of %v are %q, want %q", made, got, want)
		}
		cleared, err := c.clearInjections(made.GetId())
		if err != nil || len(cleared.GetInjections()) != 1 || l.parts() != "" {
			t.Fatalf("cleared %v, %v; %q is left", cleared, err, l.parts())
		}
		if got := cleared.GetInjections()[0]; got.GetActive() || int(got.GetHits()) != strings.Count(want, "[") {
			t.Errorf("cleared %v", got)
		}
	}
}

func TestInject_IsRefusedOrUndoneAsAWhole(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	pause := &api.Fault{Kind: "pause", Guests: []string{"a", "b"}, ForMs: hourMS}
	l.agents["n2"].Inject(coordinatortest.CheckFault, coordinatortest.Refuse(fault.Invalid, "it cannot"))
	_, err := c.inject("", pause)
	wantFault(t, err, fault.Invalid, "node n2", "it cannot")
	if _, err := c.Inject(t.Context(), &api.InjectRequest{Cluster: "web", Fault: pause, DryRun: true}); err != nil {
		t.Fatal(err)
	}
	if n := l.agents["n1"].Calls(coordinatortest.BeginFault); n != 0 {
		t.Errorf("n1 has begun %d faults", n)
	}
	l.agents["n2"].Inject(coordinatortest.BeginFault, coordinatortest.Refuse(fault.NoSpace, "it is full"))
	_, err = c.inject("", pause)
	wantFault(t, err, fault.NoSpace, "it is full")
	if l.agents["n1"].Calls(coordinatortest.BeginFault) != 1 || l.parts() != "" {
		t.Errorf("%q is left", l.parts())
	}

	_, err = c.inject("", &api.Fault{Kind: "reset", Guests: []string{"z"}})
	wantFault(t, err, fault.NotFound, `no guest "z"`)
	_, err = c.inject("", &api.Fault{Kind: "drop", Network: "wan", ForMs: 1})
	wantFault(t, err, fault.Invalid, "network wan")
	_, err = c.inject("", &api.Fault{Kind: "drop"})
	wantFault(t, err, fault.Invalid, `needs "for"`)
	_, err = c.clearInjections("nothing")
	wantFault(t, err, fault.NotFound, "nothing")
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	_, err = c.inject("", pause)
	wantFault(t, err, fault.Invalid, "is stopped")
	if all := c.injections(); len(all.GetInjections()) > 0 {
		t.Errorf("a stopped cluster has %v", all)
	}
}

func TestInject_OutlivesItsCoordinatorButNotItsIncarnation(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	c.mustCheckpoint("web")
	split := &api.Fault{Kind: "partition", Shape: "halves", OneWay: true, ForMs: hourMS}
	first := c.mustInject("x", split)
	c.stop()
	c = l.ready(0)
	if again := c.mustInject("x", split); again.String() != first.String() {
		t.Errorf("the repeated request has got %v, the first %v", again, first)
	}
	_, err := c.inject("x", &api.Fault{Kind: "drop", ForMs: hourMS})
	wantFault(t, err, fault.Exists, "the ID x")
	if all := c.injections().GetInjections(); len(all) != 1 || all[0].String() != first.String() {
		t.Errorf("the successor lists %v, want %v", all, first)
	}
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	if all := c.injections(); len(all.GetInjections()) > 0 {
		t.Errorf("after a rollback: %v", all)
	}
}

func TestInject_SaysWhichNodeIsSilent(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	c.mustInject("both", &api.Fault{Kind: "drop", ForMs: hourMS})
	c.mustInject("one", &api.Fault{Kind: "pause", Guests: []string{"a"}, ForMs: hourMS})
	for range 3 {
		l.agents["n2"].Inject(coordinatortest.ReadFaults, coordinatortest.Refuse(fault.Internal, "broken"))
	}
	all := c.injections()
	if got := all.GetInjections(); len(all.GetSilent()) != 1 || len(got) != 2 ||
		len(got[0].GetUnknown()) != 1 || len(got[1].GetUnknown()) != 0 {
		t.Errorf("listed %v", all)
	}
	_, err := c.clearInjections()
	wantFault(t, err, fault.Internal, "not all nodes", "node n2")
	if got := l.parts(); got != "n2 []" {
		t.Errorf("%q is left", got)
	}
}

func TestInject_IsInTheHistory(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	c.mustInject("long", &api.Fault{Kind: "hold", ForMs: hourMS, Seed: 1})
	if _, err := c.clearInjections(); err != nil {
		t.Fatal(err)
	}
	c.mustInject("short", &api.Fault{Kind: "drop", ForMs: 1, Seed: 2})
	l.await("the end of the short fault", func() bool { return len(c.faultEntries()) >= 4 })
	got := c.faultEntries()
	slices.Sort(got)
	want := []string{
		"fault-ended long was cleared; hits: 2; hold --for 1h0m0s --seed 1",
		"fault-ended short has ended; hits: 2; drop --for 1ms --seed 2",
		"inject-done long: hold --for 1h0m0s --seed 1",
		"inject-done short: drop --for 1ms --seed 2",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the history has %q", got)
	}
}

// Between a node of an earlier release and any other, frames with a foreign source address evade all faults.
func TestInject_NamesNodesThatLetFramesEvade(t *testing.T) {
	l := newLeasedRig(t, "n1", "n2", "n3")
	c := l.ready(0)
	c.running("web", "a", "b", "c")
	l.agents["n3"].Amend(func(n *api.NodeInfo) { n.Features = []string{api.FeatureFaults} })
	l.heartbeats(c, "n3", 2)
	a, b, old := []string{"a"}, []string{"b"}, []string{"c"}
	for _, row := range []struct {
		fault  *api.Fault
		evaded bool
	}{
		{&api.Fault{Kind: "partition", Guests: a}, true},
		{&api.Fault{Kind: "drop", Guests: old, To: a, OneWay: true}, true},
		{&api.Fault{Kind: "hold"}, true},
		{&api.Fault{Kind: "partition", Guests: a, To: b}, false},
		{&api.Fault{Kind: "pause", Guests: old}, false},
	} {
		row.fault.ForMs = hourMS
		cleared, err := c.clearInjections(c.mustInject("", row.fault).GetId())
		if err != nil {
			t.Fatal(err)
		}
		got := cleared.GetInjections()[0]
		if said := got.GetShortfalls(); row.evaded != (len(said) == 1 && strings.Contains(said[0], "node n3")) {
			t.Errorf("%v, want a failure that names n3: %t", got, row.evaded)
		}
	}
}

func TestInject_RefusesTheHostOnAnOlderNode(t *testing.T) {
	l := newLeasedRig(t, "n1")
	c := l.ready(0)
	text := strings.Replace(string(specOf("web", "a")), "name: lan", "{name: lan, gateway: true}", 1)
	_, err := c.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: []byte(text)})
	if err == nil {
		_, err = c.startCluster("web")
	}
	if err != nil {
		t.Fatal(err)
	}
	f := &api.Fault{Kind: "partition", Guests: []string{"host"}, ForMs: hourMS}
	c.mustInject("", f)
	l.agents["n1"].Amend(func(n *api.NodeInfo) { n.Features = []string{api.FeatureFaults} })
	l.heartbeats(c, "n1", 2)
	if _, err := c.inject("", f); err == nil || !strings.Contains(err.Error(), "node n1 is too old") {
		t.Errorf("got %v, want a refusal that names n1", err)
	}
}
