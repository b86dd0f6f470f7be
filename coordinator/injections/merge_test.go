package injections

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
)

func TestMerge_SumsUpTheParts(t *testing.T) {
	no := []string{"c: no"}
	write := &api.DiskWrite{Guest: "a", Disk: "root", Bytes: 512}
	parts := []*api.FaultState{
		{Hits: 3, GuestHits: map[string]uint64{"a": 1, "b": 2}, LostWrites: 1, Unflushed: []*api.DiskWrite{write}},
		{Hits: 4, GuestHits: map[string]uint64{"a": 4, "c": 0}, LostWrites: 2, Failures: no, Shortfalls: no},
	}
	want := &api.Injection{
		Hits: 7, GuestHits: map[string]uint64{"a": 5, "b": 2, "c": 0}, LostWrites: 3, Unflushed: []*api.DiskWrite{write},
		Failures: no, Shortfalls: no,
	}
	if got := (layout{}).merge(&api.Injection{}, parts); !proto.Equal(got, want) {
		t.Errorf("the sum is %v, want %v", got, want)
	}
	if got := (layout{}).merge(&api.Injection{}, append(parts, &api.FaultState{Hits: 1})); got.GetGuestHits() != nil {
		t.Errorf("%v, although a node has not said whom it has hit", got)
	}
}

func TestMerge_FindsTheFailuresOfOlderAgents(t *testing.T) {
	details := []string{"a: 0 of 0 unflushed writes lost", "failed: no log", "it has ended with the data plane"}
	got := layout{}.merge(&api.Injection{}, []*api.FaultState{{Hits: 1, Details: details}}).GetFailures()
	if len(got) != 2 || got[0] != "no log" || got[1] != details[2] {
		t.Errorf("failures %q", got)
	}
}
