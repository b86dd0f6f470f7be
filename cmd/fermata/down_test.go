package main

import (
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"fermata/cmd/internal/operatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// harmOf returns the requests to s that destroy something.
func harmOf(s *operatortest.Server) string {
	var all []string
	for _, request := range s.Requests() {
		switch r := request.(type) {
		case *api.StopClusterRequest:
			all = append(all, "stop")
		case *api.DeleteClusterRequest:
			all = append(all, map[bool]string{false: "delete", true: "force"}[r.GetForce()])
		case *api.DeleteCheckpointRequest:
			all = append(all, r.GetId())
		case *api.InjectRequest:
			if !r.GetDryRun() {
				all = append(all, r.GetFault().GetKind())
			}
		}
	}
	return strings.Join(all, " ")
}

func TestDown_ChangesOnlyWhatWasAsked(t *testing.T) {
	stopped := func(c *api.Cluster) {
		c.State, c.DesiredState = api.ClusterState_CLUSTER_STATE_STOPPED, api.ClusterState_CLUSTER_STATE_STOPPED
	}
	var created atomic.Int64
	cutOff := func(c *api.Cluster) { c.Leftovers = []*api.GuestStatus{{Name: "b", Node: "node3"}} }
	for _, c := range []struct {
		line          string
		edit          func(*api.Cluster)
		status        int
		says, changes string
	}{
		{"demo", nil, 0, "", "stop delete"},
		{"demo --force", nil, 0, "", "stop force"},
		{"demo", cutOff, 7, "these guests may still run: b on node3", "stop"},
		{"demo --force", cutOff, 0, "", "stop force"},
		{"demo", stopped, 0, "", "delete"},
		{"demo --delete-checkpoints --dry-run", nil, 0, "", ""},
		// This coordinator keeps listing what it has deleted.
		{"demo --delete-checkpoints", nil, 6, "has stored demo@1 meanwhile", "stop force demo@1 demo@2 demo@10"},
		{"dmeo", nil, 3, "no cluster dmeo", ""},
		{"demo --force", func(c *api.Cluster) { c.Guests[1].Adopted = true }, 2, "use fermata release", ""},
		{"demo --force", func(c *api.Cluster) { c.Job = &api.Job{Id: "7"} }, 2, "belongs to a batch job", ""},
		{"demo", func(c *api.Cluster) { c.CreatedUnixNs = created.Add(1) }, 11, "created or started it meanwhile", ""},
	} {
		s := operatortest.New(t)
		s.Edit = func(cluster *api.Cluster) {
			if cluster.Leftovers = nil; c.edit != nil {
				c.edit(cluster)
			}
		}
		wantEnd(t, fermata(t, s, slices.Concat([]string{"down"}, strings.Fields(c.line))...), c.status, c.says)
		if got := harmOf(s); got != c.changes {
			t.Errorf("down %s has sent %q, want %q", c.line, got, c.changes)
		}
	}
}

func TestDown_AsksWithItsPlan(t *testing.T) {
	s := operatortest.New(t)
	said, err := asked(t, s, "n\n", "down", "demo", "--delete-checkpoints")
	const want = "this ends 2 guests and discards their disks, deletes cluster demo, permanently deletes 3 checkpoints"
	if fault.ClassOf(err) != fault.Aborted || !strings.Contains(said, want) || harmOf(s) != "" {
		t.Errorf("%q, %v, after the requests %q", said, err, harmOf(s))
	}
	s.Edit = func(c *api.Cluster) { c.Leftovers, c.CreatedUnixNs = nil, math.MaxInt64 }
	said, err = asked(t, s, "y\n", "down", "demo")
	if err != nil || harmOf(s) != "stop delete" || !strings.Contains(said, "keeps no work since its creation") {
		t.Errorf("%q, %v, after the requests %q", said, err, harmOf(s))
	}
}

func TestClusterDelete_WarnsOfGuestsThatMayRemain(t *testing.T) {
	s := operatortest.New(t)
	wantEnd(t, fermata(t, s, "cluster", "delete", "demo"), 0, deleteNotice)
	s = operatortest.New(t)
	s.Edit = func(c *api.Cluster) {
		c.Leftovers, c.State = nil, api.ClusterState_CLUSTER_STATE_BROKEN
		c.Guests = []*api.GuestStatus{
			{Name: "a", Node: "node1", State: api.GuestState_GUEST_STATE_ABSENT},
			{Name: "b", Node: "node2", State: api.GuestState_GUEST_STATE_UNKNOWN},
		}
	}
	wantEnd(t, fermata(t, s, "cluster", "delete", "demo"), 0, "now: b on node2; ")
	s = operatortest.New(t)
	s.Edit = func(c *api.Cluster) { c.Leftovers = nil }
	if r := fermata(t, s, "cluster", "delete", "demo"); r.status != 0 || r.stderr != "" {
		t.Errorf("without such guests: %+v", r)
	}
}

func TestAdopt_DeletesOnlyAClusterThatHasNotStarted(t *testing.T) {
	for cluster, want := range map[string]string{"demo": "", "unstartable": "delete"} {
		s := operatortest.New(t)
		got := fermata(t, s, "adopt", cluster, "a=node1:/run/a.qmp")
		if (got.status == 0) != (want == "") || harmOf(s) != want {
			t.Errorf("adopt %s: %+v after the requests %q, want %q", cluster, got, harmOf(s), want)
		}
	}
}
