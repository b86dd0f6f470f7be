package api

import (
	"bytes"
	"crypto/sha256"
	"slices"

	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// MembersDigest returns PrepareRoundRequest.members_sha256 for members in any order.
func MembersDigest(members []round.NodeID) []byte {
	var names []byte
	for _, m := range slices.Sorted(slices.Values(members)) {
		names = append(append(names, m...), 0)
	}
	sum := sha256.Sum256(names)
	return sum[:]
}

// Members returns the members of the round. created are the nodes with which the receiver's guests were
// created, including the receiver.
//
// On error (mismatch) the request has the digest of other nodes.
func (r *PrepareRoundRequest) Members(created []string) ([]round.NodeID, error) {
	names, digest := r.GetNodes(), r.GetMembersSha256()
	if len(digest) > 0 {
		names = created
	}
	members := make([]round.NodeID, len(names))
	for i, name := range names {
		members[i] = round.NodeID(name)
	}
	slices.Sort(members)
	if len(digest) > 0 && !bytes.Equal(digest, MembersDigest(members)) {
		return nil, fault.New(fault.Mismatch, "the round has other nodes than those on which the guests were created")
	}
	return members, nil
}
