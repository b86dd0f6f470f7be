package guest

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/vmm"
)

// fullDisk is a machine that QEMU has stopped because its disk is full.
type fullDisk struct{ Machine }

func (fullDisk) Status(context.Context) (vmm.Status, error) { return vmm.StatusIOError, nil }
func (fullDisk) Continue(context.Context) error             { return vmm.ErrIOError }
func (fullDisk) DiskErrors(context.Context) ([]vmm.DiskError, error) {
	return []vmm.DiskError{{Disk: "root", NoSpace: true}}, nil
}

func (fullDisk) FlushAside(context.Context) error { return nil }

// TestStall_RetriesBackOff checks that attempts to resume a guest become rarer while its disk is
// full.
func TestStall_RetriesBackOff(t *testing.T) {
	h := NewHost(Config{Node: "n1", Log: hclog.NewNullLogger(), Tell: func() {}})
	c := h.newCluster(journal.Cluster{Name: "c"})
	g := &Guest{Cluster: "c", Spec: &api.GuestSpec{Name: "g1"}, Dir: t.TempDir(), Machine: fullDisk{}}
	c.Complete(g)
	var waits []time.Duration
	h.lookAt(t.Context(), c, g)
	for range 7 {
		s := *c.stallOf(g)
		s.next, s.room = time.Now(), 1<<62 // the next attempt is due, and no space was freed
		c.setStall(g, &s)
		h.lookAt(t.Context(), c, g)
		waits = append(waits, c.stallOf(g).wait)
	}
	if waits[0] != 2*firstRetry || waits[6] != longestRetry {
		t.Errorf("waits %v, want them to grow from %v to %v", waits, 2*firstRetry, longestRetry)
	}
	s := *c.stallOf(g)
	s.next = time.Now().Add(time.Hour)
	dueAfter := func(freed uint64) bool {
		for { // until no other test has changed the free space meanwhile
			room := roomFor(g)
			s.room = room - min(room, freed)
			if due := s.due(g); roomFor(g) == room {
				return due
			}
		}
	}
	if dueAfter(0) {
		t.Error("an attempt is due before its time although no space was freed")
	}
	if !dueAfter(roomGrown) {
		t.Error("no attempt is due although space was freed")
	}
}

// TestStallFault_AdviceIgnoresNames checks the advice for a full file system whose path contains
// the word "quota", because the cluster is called so.
func TestStallFault_AdviceIgnoresNames(t *testing.T) {
	h := NewHost(Config{Node: "n1", Log: hclog.NewNullLogger(), Tell: func() {}})
	c := h.newCluster(journal.Cluster{Name: "quota"})
	g := &Guest{Cluster: "quota", Spec: &api.GuestSpec{Name: "g1"}, Dir: filepath.Join(t.TempDir(), "quota.g1"), Machine: fullDisk{}}
	if err := h.StallFault(t.Context(), c, g); !strings.Contains(err.Error(), "free some space") {
		t.Errorf("error %q, want the advice to free some space", err)
	}
}

// TestStall_AdoptedGuestIsLeftToItsOwner checks that the agent reports the disk error of an adopted
// guest, but does not resume the guest.
func TestStall_AdoptedGuestIsLeftToItsOwner(t *testing.T) {
	h := NewHost(Config{Node: "n1", Log: hclog.NewNullLogger(), Tell: func() {}})
	c := h.newCluster(journal.Cluster{Name: "c"})
	g := &Guest{Cluster: "c", Spec: &api.GuestSpec{Name: "g1", Adopt: "/run/g1.qmp"}, Machine: fullDisk{}}
	c.Complete(g)
	h.lookAt(t.Context(), c, g)
	c.stallOf(g).next = time.Now()
	h.lookAt(t.Context(), c, g)
	if c.stallOf(g).wait != firstRetry {
		t.Error("the agent has tried to resume the guest")
	}
	want := "disk root: no space left for its image, noticed at " + clock(c.stallOf(g).since) +
		"; repair the disk; whoever started the guest must then resume it"
	if err := h.StallFault(t.Context(), c, g); !strings.Contains(err.Error(), want) {
		t.Errorf("error %q, want %q", err, want)
	}
}

// failing is a machine whose guest has failed. A call of Continue panics.
type failing struct {
	Machine
	why string
}

func (*failing) Status(context.Context) (vmm.Status, error) { return vmm.StatusFailed, nil }
func (m *failing) Failure(context.Context) (string, error)  { return m.why, nil }

// TestStall_FailureIsLoggedOnce also checks that the agent does not try to resume a failed guest.
func TestStall_FailureIsLoggedOnce(t *testing.T) {
	for adopt, advice := range map[string]string{"": "fermata rollback c", "/run/a.qmp": "whoever started the guest must reset"} {
		var log strings.Builder
		h := NewHost(Config{Node: "n1", Log: hclog.New(&hclog.LoggerOptions{Output: &log}), Tell: func() {}})
		c, m := h.newCluster(journal.Cluster{Name: "c"}), &failing{}
		g := &Guest{Cluster: "c", Spec: &api.GuestSpec{Name: "g1", Adopt: adopt}, Machine: m}
		c.Complete(g)
		for _, m.why = range []string{"", "its kernel panicked", "its kernel panicked"} {
			h.lookAt(t.Context(), c, g)
		}
		if got := log.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, m.why) || !strings.Contains(got, advice) {
			t.Errorf("log %q, want one line with %q and %q", got, m.why, advice)
		}
	}
}
