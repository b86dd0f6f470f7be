// Package apitest is the contract suite of the Node service. The node agent passes it, and so does
// the fake agent with which the coordinator is tested.
//
// Each test begins with running guests on a single node. The suite does not cover what needs a
// hypervisor or a second node: booting and restoring guests, markers and budgets.
//
// Only tests import it.
package apitest

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Node is an implementation of the Node service with the released guests of one cluster. They were
// created in epoch 1, by the coordinator with token 1 of store 1, and have not been in a round.
type Node struct {
	Server  api.NodeServer
	Name    string
	Cluster string
	Guests  []*api.GuestSpec // at least one, sorted by name
}

// Run runs the tests of the suite in parallel. It calls newNode once for each of them.
func Run(t *testing.T, newNode func(*testing.T) Node) {
	for _, test := range []struct {
		name string
		run  func(rig)
	}{
		{"RoundsCommit", roundsCommit},
		{"RepeatedCallsGetTheSameAnswer", repeatedCalls},
		{"CallsOutOfOrderAreRefused", callsOutOfOrder},
		{"MalformedCallsAreRefused", malformedCalls},
		{"AbortAfterEachCall", abortAfterEachCall},
		{"OutcomeIsFinal", outcomeIsFinal},
		{"NewerRoundEndsTheOlder", newerRound},
		{"DeposedCoordinatorIsRefused", deposedCoordinator},
		{"SuccessorCanOnlyFinish", successor},
		{"NewStoreRetiresTheOld", newStore},
		{"RepeatedStartChangesNothing", repeatedStart},
		{"OtherGuestsAreRefused", otherGuests},
		{"DestroyEndsGuestsAndRound", destroyInRound},
		{"FinalRoundKeepsGuestsUntilTheyEnd", stayUntilEnd},
		{"ResumedGuestsAreNotFinal", stayAndResume},
		{"GuestsRunOnWithoutCostingTheRound", stayAndRunOn},
		{"OnlyAStoredFinalRoundEndsGuestsUnrun", endWithoutStay},
		{"SuccessorCanOnlyResume", stayUnderSuccessor},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			test.run(newRig(t, newNode(t)))
		})
	}
}

func roundsCommit(r rig) {
	for _, r.cut = range []api.Cut{api.Cut_CUT_COLOURED, api.Cut_CUT_BARRIER} {
		r.must(prepare, cut)
		r.wantRunning()
		image := r.image()
		if image.GetNode() != r.Name || len(image.GetGuests()) != len(r.Guests) || len(image.GetReports()) != len(r.Guests) {
			r.t.Fatalf("%s: image %v, want one of %s with all guests and their reports", r.cut, image, r.Name)
		}
		for i, g := range image.Guests {
			memory := slices.ContainsFunc(g.Objects, func(o *api.ImageObject) bool { return o.Kind == "memory" })
			if name := r.Guests[i].Name; g.Guest != name || image.Reports[i].Name != name || !memory {
				r.t.Errorf("%s: image %v and report %v, want those of %s, with its memory", r.cut, g, image.Reports[i], name)
			}
		}
		r.must(commit)
		r.epoch++
	}
}

func repeatedCalls(r rig) {
	r.must(prepare, prepare, cut, prepare, cut)
	first := r.image()
	r.must(prepare, cut)
	if again := r.image(); !proto.Equal(again, first) {
		r.t.Errorf("the repeated call returns %v, want %v", again, first)
	}
	r.must(commit, commit, prepare, cut)
	r.wantRunning()
}

func callsOutOfOrder(r rig) {
	r.want(fault.Invalid, cut, persist)
	r.must(prepare)
	r.want(fault.Invalid, persist, commit)
	r.must(cut)
	r.want(fault.Invalid, commit)
	r.must(persist, commit)
}

func malformedCalls(r rig) {
	r.in(0).want(fault.Invalid, prepare, cut, persist, abort, prolong, resume)
	r.as(0, 1).want(fault.Invalid, fencedCalls...)
	r.as(1, 0).want(fault.Invalid, fencedCalls...)
	otherNode, otherCluster := r, r
	otherNode.Name, otherCluster.Cluster = "other", "other"
	otherNode.want(fault.Invalid, prepare)
	otherCluster.want(fault.NotFound, callsForGuests...)
	r.must(prepare, cut, persist, commit)
}

// abortAfterEachCall includes an abort that overtakes the first call of its round.
func abortAfterEachCall(r rig) {
	for _, before := range [][]call{{}, {prepare}, {prepare, cut}, {prepare, cut, persist}} {
		r.must(before...)
		r.must(abort, abort)
		r.want(fault.Aborted, prepare, cut, persist)
		r.wantRunning()
		r.epoch++
	}
	r.must(prepare, cut, persist, commit)
}

func outcomeIsFinal(r rig) {
	r.must(prepare, cut, persist, commit)
	r.want(fault.Invalid, abort)
	r.epoch++
	r.must(prepare, cut, persist, abort)
	r.want(fault.Invalid, commit)
}

func newerRound(r rig) {
	for _, calls := range [][]call{{prepare}, {prepare, cut}, {prepare, cut, persist}, {prepare, cut, persist, commit}} {
		r.must(calls...)
		r.in(r.epoch-1).want(fault.Stale, prepare, cut, persist, commit, abort)
		r.epoch++
	}
}

func deposedCoordinator(r rig) {
	r.must(prepare)
	r.as(1, 2).must(release) // any call of a successor deposes
	r.want(fault.Stale, fencedCalls...)
	r.wantRunning()
}

func successor(r rig) {
	r.must(prepare)
	second := r.as(1, 2)
	second.want(fault.Stale, prepare, cut, persist)
	second.must(abort)
	second.in(3).must(prepare, cut, persist)
	r.as(1, 3).in(3).must(commit)
}

// newStore sets etcd up again twice, so that tokens repeat and shrink.
func newStore(r rig) {
	r.as(1, 10).must(prepare)
	r.as(2, 10).want(fault.Stale, cut)
	r.as(3, 1).in(3).must(prepare, cut, persist, commit)
	r.as(1, 11).in(4).want(fault.Stale, fencedCalls...)
}

func repeatedStart(r rig) {
	r.must(prepare)
	for _, c := range []call{create, stepClocks, release} {
		r.in(1).must(c)
		r.wantRunning()
	}
	r.must(cut, persist, commit)
}

func otherGuests(r rig) {
	r.in(2).want(fault.Exists, create)
	changed, added := proto.CloneOf(r.Guests[0]), proto.CloneOf(r.Guests[0])
	changed.Vcpus++
	added.Name = "other"
	for _, spec := range []*api.GuestSpec{changed, added} {
		other := r
		other.Guests = []*api.GuestSpec{spec}
		other.in(1).want(fault.Exists, create)
		other.in(2).want(fault.Exists, create)
	}
	r.wantRunning()
}

func destroyInRound(r rig) {
	next := r.as(1, 2)
	next.must(prepare, cut, destroy, destroy)
	if info := r.status(); len(info.Guests) != 0 || info.MemoryFreeBytes != info.MemoryBytes {
		r.t.Errorf("node %v, want no guests and all memory free", info)
	}
	next.want(fault.NotFound, callsForGuests...)
	r.want(fault.Stale, fencedCalls...) // the fence outlives the guests
}
