package api

import (
	"slices"
	"testing"

	"fermata/protocol/fault"
	"fermata/protocol/round"
)

func TestMembers_FromListOrDigest(t *testing.T) {
	want := []round.NodeID{"a", "bc"}
	digested := &PrepareRoundRequest{MembersSha256: MembersDigest([]round.NodeID{"bc", "a"})}
	if got, err := digested.Members([]string{"bc", "a"}); err != nil || !slices.Equal(got, want) {
		t.Errorf("from a digest: %v, %v; want %v", got, err, want)
	}
	if got, err := digested.Members([]string{"ab", "c"}); fault.ClassOf(err) != fault.Mismatch {
		t.Errorf("from the digest of other nodes: %v, %v; want a mismatch", got, err)
	}
	if got, err := (&PrepareRoundRequest{Nodes: []string{"a", "bc"}}).Members([]string{"x"}); err != nil || !slices.Equal(got, want) {
		t.Errorf("from a list: %v, %v; want %v", got, err, want)
	}
}
