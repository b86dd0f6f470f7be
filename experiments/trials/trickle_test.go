package trials

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/protocol/api"
)

// TestLong_Tier_BetweenStableCheckpoints tries what a node does between two stable checkpoints, with one guest. It
// takes about 1 minute.
func TestLong_Tier_BetweenStableCheckpoints(t *testing.T) {
	r := newTierRig(t, 2, 512, "--no-pacing")
	r.bringWithDisk()
	r.part("trickle", (*rig).trickle)
	r.part("lean rounds", (*rig).auditLeanRounds)
}

// packBytes returns the size of the packs that were finished since a time.
func (r *rig) packBytes(since time.Time) (size int64) {
	r.Helper()
	paths, err := filepath.Glob(filepath.Join(r.Dir, "repository", "packs", "*", "*.pack"))
	r.check(err)
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && info.ModTime().After(since) { // a sweep may remove it
			size += info.Size()
		}
	}
	return size
}

// trickle checks that a checkpoint uses memory that was stored ahead, that it is right where the guest has changed
// that since, and that nothing else stays in the repository.
func (r *rig) trickle() {
	first := r.direct()
	r.must(nil, "cluster", "policy", "set", r.cluster, "--trickle", "200ms")
	var taken *api.Checkpoint
	var want string
	r.until("a checkpoint that uses memory stored ahead", func() bool { // it may interrupt the storing
		begun := time.Now()
		r.inGuest("dd if=/dev/urandom of=/quiet bs=1M count=16 iflag=fullblock")
		r.until("memory in the repository", func() bool { return r.packBytes(begun) > 4<<20 })
		want = r.inGuest("echo changed | dd of=/quiet bs=1M seek=8 conv=notrunc 2>/dev/null; md5sum /quiet")
		var err error
		taken, err = r.Checkpoint(r.Context(), &api.CheckpointRequest{Cluster: r.cluster})
		r.check(err)
		return taken.GetGuests()[0].GetAheadBytes() > 0
	})
	r.must(nil, "cluster", "policy", "set", r.cluster, "--trickle", "never")
	r.until("the end of the trickle's round", func() bool {
		r.must(nil, "repo", "prune", "--keep-last", "100", "--yes")
		claims, err := filepath.Glob(filepath.Join(r.Dir, "repository", "claims", r.cluster, "*"))
		r.check(err)
		return len(claims) == 0
	})
	r.must(nil, "checkpoints", "delete", first, "--yes")
	r.rollBackTo(taken.GetId(), "--on", "g1=n2")
	if got := r.inGuest("md5sum /quiet"); got != want {
		r.Errorf("after the restart, the digest is %s, want %s", got, want)
	}
}

// auditLeanRounds compares the images that quick rounds have patched together with the guest's memory and disk.
func (r *rig) auditLeanRounds() {
	r.direct()
	begun := time.Now()
	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "100ms")
	for range 3 {
		r.inGuest("for i in 1 2 3 4; do head -c 200000 /dev/urandom | tee /busy | " +
			"dd of=/dev/vda bs=64k seek=$((i*7)) conv=fsync; done")
		r.taken(api.LevelTransient, "checkpoint", "--transient", "--audit")
	}
	if lapses, err := r.Events(r.Context(), history.Unprotected, begun); err != nil || len(lapses) > 0 {
		r.Errorf("%+v, %v; want no round to fail", lapses, err)
	}
}
