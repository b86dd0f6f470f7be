package trials

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"fermata/experiments/guests"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
)

var tierSteps = flag.String("tier-steps", "before-keep-part|after-drain-part",
	"regular expression for the steps at which TestLong_Tier_NodesDie kills a node")

// transientSteps lists the points that a transient round of guests without disks reaches.
func transientSteps() []failpoint.Point {
	return []failpoint.Point{
		failpoint.AgentAfterPrepare, failpoint.CoordinatorAfterPrepare, failpoint.AgentBeforeCut,
		failpoint.AgentAfterGate, failpoint.AgentAfterDrain, failpoint.AgentAfterStop, failpoint.AgentAfterSaveDevices,
		failpoint.AgentAfterSaveMemory, failpoint.AgentBeforeMark, failpoint.AgentAfterMark,
		failpoint.AgentAfterCloseChannels, failpoint.AgentAfterRecordChannels, failpoint.AgentBeforeResume,
		failpoint.AgentAfterResume, failpoint.CoordinatorAfterCut, failpoint.AgentBeforePersist,
		failpoint.AgentBeforeReplicate, failpoint.AgentBeforeKeepPart, failpoint.AgentAfterPersist,
		failpoint.CoordinatorAfterPersist, failpoint.CoordinatorBeforeCommit, failpoint.CoordinatorAfterCommit,
		failpoint.AgentBeforeFinish, failpoint.AgentAfterFinish, failpoint.CoordinatorAfterFinish,
	}
}

// TestLong_Tier_NodesDie has two guests on two of three nodes. They exchange numbered datagrams and check their memory,
// while nodes die with their tiers and copies are damaged. It takes about 1 minute.
func TestLong_Tier_NodesDie(t *testing.T) {
	selected, err := regexp.Compile(*tierSteps)
	if err != nil {
		t.Fatal(err)
	}
	r := newTierRig(t, 3, 256, "--lease", fenceLease.String())
	r.withFailpoints()
	r.app.Work, r.app.Tick = guests.RunCanary|guests.RunDirty, 0
	r.app.Canary = guests.Canary{Rate: 100, SizeBytes: 200, Every: reportEvery}
	r.app.Writer = lightWriter
	r.app.Writer.Every = reportEvery
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(nil))
	r.must(nil, "cluster", "start", r.cluster, "--on", "g1=n1,g2=n2")
	r.flawless()

	r.part("aborted rounds", (*rig).rollBackAfterAborts)
	ofRound := transientSteps()
	ofDrain := slices.DeleteFunc(failpoint.TierPoints(), func(p failpoint.Point) bool {
		return slices.Contains(ofRound, p)
	})
	for i, point := range slices.Concat(ofRound, ofDrain) {
		if selected.MatchString(string(point)) {
			r.part(string(point), func(r *rig) { r.loseNodeAt(point, slices.Contains(ofDrain, point), i%2) })
		}
	}
	r.part("damaged copies", (*rig).damageCopies)
	r.part("both partners", (*rig).loseBothPartners)
}

// holdAt runs a command of take until it reaches a point, in the coordinator or in the agent of a node. The command
// continues after release, and result waits for its end.
func (r *rig) holdAt(
	point failpoint.Point, node string, args ...string,
) (release func(), result func() (leveled, error)) {
	r.Helper()
	pid, held := r.agentPID(node), filepath.Join(r.Dir, "held")
	if strings.HasPrefix(string(point), "coordinator/") {
		n, err := r.CoordinatorPID()
		r.check(err)
		pid = strconv.Itoa(n)
	}
	r.armProcess(pid, fmt.Sprintf("%s=hold(%s)@1", point, held))
	var k leveled
	var err error
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		k, err = r.take(args...)
	}()
	r.Cleanup(func() { <-ended })
	r.until(string(point), func() bool {
		_, absent := os.Stat(held)
		select {
		case <-ended:
			if _, absent = os.Stat(held); absent != nil {
				r.Fatalf("fermata %v has not reached %s: %+v, %v", args, point, k, err)
			}
		default:
		}
		return absent == nil
	})
	return func() { r.check(os.Remove(held)) }, func() (leveled, error) {
		<-ended
		return k, err
	}
}

// loseNodeAt kills the node of one guest at a point of a round or of a drain. The newest checkpoint that was committed
// must then run on the other nodes.
func (r *rig) loseNodeAt(point failpoint.Point, drains bool, guest int) {
	placed := r.awaitCalm()
	victim := placed[guest].Node
	r.direct()
	r.transient()
	r.drain() // so that the following ones build on a drained checkpoint
	before := r.flawless()
	newest := r.transient()
	command := []string{"checkpoint", "--transient"}
	if drains {
		command = []string{"checkpoints", "drain"}
	}
	release, result := r.holdAt(point, victim, command...)
	r.check(r.WipeNodes(r.Context(), placed, victim))
	release()
	r.awaitLost(victim)
	if !drains { // a drain goes on beside the restart
		k, err := result()
		if r.Logf("the round has ended with %+v, %v", k, err); err == nil {
			newest = k.ID
		}
	}
	report := r.rollBackTo(newest)
	if !drains && report.Level != api.LevelTransient || report.LostWorkMS == 0 || len(report.Skipped) > 0 {
		r.Errorf("%+v, want a transient checkpoint with its lost work", report)
	}
	for name, now := range r.flawless() {
		if now.first < before[name].last {
			r.Errorf("guest %s had sent %d datagrams before %s, but continues at %d", name, before[name].last, newest, now.first)
		}
	}
	if drains {
		if k, err := result(); err != nil || k.ID != newest {
			r.Errorf("the drain has ended with %+v, %v; want the partner to complete that of %s", k, err, newest)
		}
		r.must(nil, "checkpoints", "verify", newest)
	}
	r.check(r.Plug(r.Context(), victim, true))
}

// packsIn lists the packs in the tier of a node.
func (r *rig) packsIn(node string) []string {
	r.Helper()
	packs, err := filepath.Glob(filepath.Join(r.TierDir(node), "*pack"))
	r.check(err)
	return packs
}

// transientWithDamage takes a transient checkpoint, and changes a byte in each of its new packs on some nodes.
func (r *rig) transientWithDamage(nodes ...string) string {
	r.Helper()
	var old []string
	for _, node := range nodes {
		old = append(old, r.packsIn(node)...)
	}
	id := r.transient()
	for _, node := range nodes {
		packs := slices.DeleteFunc(r.packsIn(node), func(path string) bool { return slices.Contains(old, path) })
		if len(packs) == 0 {
			r.Fatalf("%s has added no pack to the tier of %s", id, node)
		}
		for _, path := range packs {
			data, err := os.ReadFile(path)
			r.check(err)
			data[len(data)/2] ^= 1
			r.check(errors.Join(os.Chmod(path, 0o600), os.WriteFile(path, data, 0o600)))
		}
	}
	return id
}

// damageCopies damages one copy of a checkpoint, and then both copies of another.
func (r *rig) damageCopies() {
	placed := r.awaitCalm()
	a, b := placed[0].Node, placed[1].Node
	stay := "--on=g1=" + a + ",g2=" + b
	r.direct()
	if report := r.rollBackTo(r.transientWithDamage(a), stay); len(report.Skipped) > 0 {
		r.Errorf("%+v, want the partner's copy to serve", report)
	}
	r.flawless()

	r.direct()
	intact := r.transient()
	damaged := r.transientWithDamage(a, b)
	report := r.rollBackTo(intact, stay)
	if len(report.Skipped) != 1 || !strings.Contains(report.Skipped[0], damaged) ||
		!strings.Contains(report.Skipped[0], "damaged") {
		r.Errorf("%+v does not say that %s is damaged", report, damaged)
	}
	r.flawless()
}

// loseBothPartners kills the two nodes that have all copies of a transient checkpoint.
func (r *rig) loseBothPartners() {
	placed := r.awaitCalm()
	r.direct()
	r.transient()
	stable, lost := r.drain(), r.transient()
	a, b := placed[0].Node, placed[1].Node
	if partners := r.tierStatus().GetPartners(); partners[a] != b || partners[b] != a {
		r.Fatalf("partners: %v, want %s and %s to keep each other's parts", partners, a, b)
	}
	r.check(r.WipeNodes(r.Context(), placed, a, b))
	r.awaitLost(a, b)
	report := r.rollBackTo(stable)
	if report.Level != api.LevelName("") || report.LostWorkMS == 0 ||
		!slices.ContainsFunc(report.Skipped, func(why string) bool { return strings.Contains(why, lost) }) {
		r.Errorf("%+v, want the level stable, the lost work, and why %s was skipped", report, lost)
	}
	r.Logf("%+v", report)
	r.flawless()
}
