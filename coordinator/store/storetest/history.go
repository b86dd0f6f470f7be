package storetest

import (
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func cordons(t *testing.T, e Environment) {
	ctx, f := t.Context(), e.Elect()
	register := func() {
		t.Helper()
		noError(t, e.Store.PutNode(ctx, f, &api.NodeInfo{Name: "n1", Cordon: "set by the node"}, time.Minute))
	}
	want := func(cordon string) {
		t.Helper()
		all, err := e.Store.Nodes(ctx)
		noError(t, err)
		if len(all) != 1 || all[0].GetCordon() != cordon {
			t.Errorf("nodes %v, want one with the cordon %q", all, cordon)
		}
	}
	wantError(t, e.Store.CordonNode(ctx, f, "n1", "fan"), store.ErrNotFound, fault.NotFound)
	register()
	want("")
	noError(t, e.Store.CordonNode(ctx, f, "n1", "fan"))
	register()
	want("fan")
	noError(t, e.Store.CordonNode(ctx, f, "n1", ""))
	want("")
	noError(t, e.Store.CordonNode(ctx, f, "n1", "fan"))
	noError(t, e.Store.ForgetNode(ctx, f, "n1"))
	register()
	want("")
}

// numbers returns the numbers of the entries that Entries returns.
func numbers(t *testing.T, s store.Store, after uint64, last int) (found []uint64) {
	t.Helper()
	all, err := s.Entries(t.Context(), after, last)
	noError(t, err)
	for _, e := range all {
		found = append(found, e.GetNumber())
	}
	return found
}

func history(t *testing.T, e Environment) {
	ctx, f := t.Context(), e.Elect()
	for _, n := range []uint64{8, 9, 10, 10, 11} { // a write may be repeated
		noError(t, e.Store.PutEntry(ctx, f, &api.HistoryEntry{Number: n}, n%2 == 0))
	}
	for _, c := range []struct {
		after uint64
		last  int
		want  []uint64
	}{{0, 0, []uint64{8, 9, 10, 11}}, {9, 0, []uint64{10, 11}}, {0, 1, []uint64{11}}, {0, 3, []uint64{9, 10, 11}}, {11, 0, nil}} {
		if got := numbers(t, e.Store, c.after, c.last); !slices.Equal(got, c.want) {
			t.Errorf("the last %d entries after %d are %v, want %v", c.last, c.after, got, c.want)
		}
	}
	wantError(t, e.Store.PutEntry(ctx, f, &api.HistoryEntry{}, false), store.ErrInvalid, fault.Invalid)
	long := &api.HistoryEntry{Number: 12, Text: strings.Repeat("x", store.MaxEntryBytes)}
	wantError(t, e.Store.PutEntry(ctx, f, long, false), store.ErrInvalid, fault.Invalid)
}

func historyIsBounded(t *testing.T, e Environment) {
	ctx, f := t.Context(), e.Elect()
	var g errgroup.Group
	g.SetLimit(64) // etcd syncs concurrent writes together
	for n := range uint64(store.MaxEntries + 3) {
		g.Go(func() error { return e.Store.PutEntry(ctx, f, &api.HistoryEntry{Number: n + 1}, n > 0) })
	}
	noError(t, g.Wait())
	noError(t, e.Store.Maintain(ctx, f))
	if got := numbers(t, e.Store, 0, 0); len(got) != store.MaxEntries+1 || got[0] != 1 || got[1] != 4 {
		t.Errorf("%d entries are left, first %v; want the one that is not routine, and the newest %d others", len(got), got[:2], store.MaxEntries)
	}
}
