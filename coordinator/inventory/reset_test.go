package inventory

import (
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/protocol/api"
)

func TestReset_IsRecordedOnceAndALoopRarely(t *testing.T) {
	r := newRegistry(t)
	guest := func(epoch, count uint64) *api.GuestStatus { // it resets every ten seconds
		return &api.GuestStatus{Cluster: "web", Name: "a", Epoch: epoch,
			Resets: &api.GuestResets{Count: count, LastUnixNs: int64(count) * int64(10*time.Second)}}
	}
	want := func(n int, after string) {
		t.Helper()
		isReset := func(e *api.HistoryEntry) bool { return e.GetKind() == history.GuestReset && e.GetGuest() == "a" }
		if found, err := r.cfg.History.Entries(t.Context(), isReset); err != nil || len(found) != n {
			t.Fatalf("after %s: %d events, %v; want %d", after, len(found), err, n)
		}
	}
	for _, count := range []uint64{0, 1, 1, 2} {
		register(t, r, guest(1, count))
	}
	want(2, "two resets")
	r.noteEndings(&api.NodeInfo{Name: "n1", Guests: []*api.GuestStatus{guest(1, 1)}})
	want(2, "the late answer to a query")
	r = New(r.cfg)
	if err := r.Inherit(t.Context()); err != nil {
		t.Fatal(err)
	}
	register(t, r, guest(1, 2))
	want(2, "a change of leader")
	for count := range uint64(180) {
		register(t, r, guest(2, count))
	}
	want(2+firstResets+3, "a rollback and half an hour of reboots")
}
