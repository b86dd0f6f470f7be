package trials

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/nodeagent/sentry"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// TestLong_Planned_Stops has two guests on two of three nodes, which exchange numbered datagrams and check their
// memory. Their final checkpoints meet dying daemons and injected faults, and their nodes leave while the repository is
// slow. It takes about 5 minutes.
func TestLong_Planned_Stops(t *testing.T) {
	mustrun.Need(t, mustrun.FUSE)
	repository, err := labrun.NewFaultyRepository(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := repository.End(); err != nil {
			t.Error(err)
		}
	})
	r := newTierRig(t, 3, 256, "--repository", repository.Path, "--lease", fenceLease.String())
	r.withFailpoints()
	r.app.Work = guests.RunCanary | guests.RunDirty
	r.app.Canary = guests.Canary{Rate: 100, SizeBytes: 200, Every: reportEvery}
	r.app.Writer = lightWriter
	r.app.Writer.Every = reportEvery
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(nil))
	r.must(nil, "cluster", "start", r.cluster, "--on", apart)
	r.flawless()
	slow := func() (heal func() error) {
		repository.SlowWrites(64 << 10)
		return func() error { repository.SlowWrites(0); return nil }
	}

	r.part("agent dies", func(r *rig) {
		r.loseDuringStay(func() (int, error) { return r.AgentPID("n1") }, fault.Aborted, "g1")
	})
	r.part("coordinator dies", func(r *rig) { r.loseDuringStay(r.CoordinatorPID, fault.Unknown, "g1", "g2") })
	for _, f := range []string{"pause", "slow --speed 30%"} {
		kind := strings.Fields(f)[0]
		r.part(kind+" lasts", func(r *rig) { r.stopDuring(f) })
		r.part(kind+" ends", func(r *rig) { r.stopWhileEnding(f) })
	}
	r.part("one guest stays", (*rig).drainOneOfTwo)
	r.part("own certificate", (*rig).leaveAndReturn)
	r.part("partner leaves", (*rig).losePartnerAfterDrain)
	r.part("repository is slow", func(r *rig) { r.leaveToTiers(slow, "n1", "n2") })
	r.part("repository hangs", func(r *rig) { r.leaveToTiers(repository.Hang, "n1") })
}

// apart is the placement with which each part begins.
const apart = "g1=n1,g2=n2"

// place moves the guests unless they are where on says.
func (r *rig) place(on string) {
	r.Helper()
	if placed := r.awaitCalm(); fmt.Sprintf("g1=%s,g2=%s", placed[0].Node, placed[1].Node) != on {
		id := r.direct()
		r.until("nodes that are back to answer", func() bool {
			return r.Command(r.Context(), r.Output(), nil, "rollback", r.cluster, "--on", on, "--dry-run") == nil
		})
		r.rollBackTo(id, "--on", on, "--eager")
		r.flawless()
	}
}

// consoleFiles are the consoles of the present QEMUs, by guest. They need no daemon, and outlast their guests.
type consoleFiles map[string]*os.File

func (r *rig) openConsoles() consoleFiles {
	r.Helper()
	files := consoleFiles{}
	for _, g := range r.awaitCalm() {
		f, err := os.Open(filepath.Join(r.Dir, "nodes", g.Node, "state", "guests", r.cluster+"."+g.Name, "console.log"))
		r.check(err)
		r.Cleanup(func() { r.check(f.Close()) })
		files[g.Name] = f
	}
	return files
}

// lastTickIn returns the latest heartbeat on a console.
func (r *rig) lastTickIn(f *os.File) uint64 {
	r.Helper()
	console, err := io.ReadAll(io.NewSectionReader(f, 0, math.MaxInt64))
	r.check(err)
	return lastTick(console)
}

// wantContinued checks that the cluster runs without a flaw, and repeats no heartbeat of its earlier QEMUs.
func (r *rig) wantContinued(earlier consoleFiles) {
	r.Helper()
	r.awaitCalm()
	r.flawless()
	for name, ticks := range r.ticks() {
		if last := r.lastTickIn(earlier[name]); last == 0 || ticks[0].N <= last {
			r.Errorf("guest %s had come to heartbeat %d, and continues with %d", name, last, ticks[0].N)
		}
	}
}

// holdFinal begins a final checkpoint, and holds it between its commit and the end of the guests.
func (r *rig) holdFinal() (release func(), result func() (leveled, error)) {
	r.Helper()
	return r.holdAt(failpoint.CoordinatorAfterFinish, "n1", "checkpoint", "--then", "stop")
}

// wantClass checks that a command has failed with an error of a class, and does not deny its checkpoint.
func (r *rig) wantClass(err error, class fault.Class) {
	r.Helper()
	failed, ok := errors.AsType[*labrun.Failed](err)
	if r.Log(err); !ok || failed.Status != class.ExitCode() || strings.Contains(failed.Said, "undone") {
		r.Fatalf("want an error of class %s that calls nothing undone", class)
	}
}

// loseDuringStay kills a daemon while the guests stay paused. Some of them must run again before it is replaced.
func (r *rig) loseDuringStay(daemon func() (int, error), class fault.Class, resumed ...string) {
	consoles := r.openConsoles()
	release, result := r.holdFinal()
	stopped := map[string]uint64{}
	for _, name := range resumed {
		stopped[name] = r.lastTickIn(consoles[name])
	}
	pid, err := daemon()
	r.check(err)
	heal, err := r.Lose(pid)
	defer func() { r.check(heal()) }()
	r.check(err)
	for name, tick := range stopped {
		r.check(labrun.Poll(r.Context(), stepBudget, name+" to run again", func() (bool, error) {
			return r.lastTickIn(consoles[name]) > tick+2, nil
		}))
	}
	r.check(heal())
	release()
	_, err = result()
	r.wantClass(err, class)
	r.ready()
	r.awaitCalm()
	r.flawless()
}

func (r *rig) strikeGuest(flags string, length time.Duration) {
	r.Helper()
	r.must(nil, strings.Fields("inject "+r.cluster+" "+flags+" --guests g1 --for "+length.String())...)
}

// stopDuring takes a final checkpoint during a fault that stops a guest.
func (r *rig) stopDuring(flags string) {
	consoles := r.openConsoles()
	r.strikeGuest(flags, time.Hour)
	r.checkpoint("--then", "stop")
	r.must(nil, "restart", r.cluster, "--on", apart, "--eager")
	r.wantContinued(consoles)
}

// stopWhileEnding lets such a fault expire while the guests stay paused. Its end must wait, and never resume a guest.
func (r *rig) stopWhileEnding(flags string) {
	const length = 3 * time.Second
	consoles := r.openConsoles()
	r.strikeGuest(flags, length)
	due := time.Now().Add(length)
	release, result := r.holdFinal()
	r.until("the fault to be due", func() bool { return time.Now().After(due) })
	release()
	if _, err := result(); err != nil && time.Since(due) > sentry.Grace { // so the sentry had to end it
		r.wantClass(err, fault.Aborted)
		r.must(nil, "rollback", r.cluster, "--on", apart)
		r.flawless()
	} else {
		r.check(err)
		r.must(nil, "restart", r.cluster, "--on", apart, "--eager")
		r.wantContinued(consoles)
	}
}
