package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

// concurrent has packages that are tested under the race detector even if they start no goroutine, because they run
// in those of others. Under it, all packages are built with failpoints, so that tests can hold, fail and kill the code
// at each of its steps.
var concurrent = []string{
	"vmm/qemu/...", "coordinator/...", "nodeagent/...", "imageio/basefile", "imageio/overlap", "imageio/prune",
	"imageio/transfer", "imageio/vfs/...", "internal/atomicfile", "cmd/internal/container/pid1/...",
}

// serial has the exceptions from concurrent, as long as neither they nor their tests start a goroutine.
var serial = []string{
	"coordinator/assign", "coordinator/placement", "coordinator/record", "coordinator/recovery",
	"coordinator/schedule", "coordinator/site", "coordinator/spec", "nodeagent/diskmatch", "nodeagent/seed",
}

// twice has concurrent packages with tests that are too slow for the race detector, or need a build without
// failpoints. Their quick tests run a second time under the race detector.
var twice = []string{
	"coordinator/observe", "nodeagent/capture", "imageio/index", "imageio/pack",
	"protocol/failpoint", "protocol/mustrun", "vmm/inject", "nodeagent/internal/pages",
}

// sequential matches tests in twice that use a single goroutine, and would take minutes under the race detector.
const sequential = "FlippedByte|BytesAnObject|DiesWithoutHarm|JobsShareTheSeries"

// sampled has packages whose tests mostly do one thing at a time. All their tests run without the race
// detector, and those in sample a second time under it.
var sampled = []string{"vmm/qemu", "imageio/repository"}

// sample has the beginnings of the names of tests in which several goroutines work together.
var sample = []string{
	// vmm/qemu
	"Contract_TCG$", "DiskContract", "Machine_Detach", "Machine_Dials", "Launch_Cancel", "Cues_Pause",
	"SnapshotDisk_OurRead", "SnapshotDisk_Close", "SnapshotDisk_Copy", "LeaveServer", "Machine_Hung",
	// imageio/repository
	"Base_Metamorphic", "Opened_", "Outcome_", "Writer_", "Nodes_Write", "Nodes_Two", "Direct_", "Read_", "Faulty_Hang",
	"Put_Changing", "Put_Source", "Refer_", "Renew_ThatStalls",
}

// beside runs from the start, one package after the other. The first is the slowest, and often waits. The others use
// the processors while the last packages under the race detector wait.
var beside = []string{
	"experiments/trials", "cmd/internal/jobscript", "cmd/internal/container", "cmd/internal/results", "cmd/fermata",
	"cmd/internal/campaign/...",
}

// order is that of all other packages. Those with guests come when beside is nearly over, and the slowest of them
// first, so that none runs alone at the end.
var order = []string{
	"vmm/qemu", "imageio/...", "cmd/...", "protocol/...", "vmm/...", "nodeagent/...",
	"experiments/walk", "experiments/compat", "experiments/slurm", "experiments/nodes", "./...",
}

// matching returns the directories that match a pattern, in the order of the patterns, and the others.
func matching(dirs, patterns []string) (matched, others []string) {
	others = slices.Clone(dirs)
	for _, pattern := range patterns {
		top, recursive := strings.CutSuffix(pattern, "/...")
		for _, dir := range others {
			if dir == top || recursive && within(dir, top) {
				matched = append(matched, dir)
			}
		}
		others = without(others, matched)
	}
	return matched, others
}

func without(dirs, unwanted []string) []string {
	return slices.DeleteFunc(slices.Clone(dirs), func(dir string) bool { return slices.Contains(unwanted, dir) })
}

// schedule has the passes over some packages.
type schedule struct {
	inTurn []pass
	beside pass // at the same time as inTurn
}

func (t tree) scheduleOf(dirs []string) schedule {
	partly, whole := matching(dirs, sampled)
	again, once := matching(whole, twice)
	raced := slices.DeleteFunc(without(once, t.racedLater()), func(dir string) bool { return !t.needsDetector(dir) })
	early, rest := matching(without(dirs, raced), beside)
	plain, _ := matching(rest, order)
	const notLong = "-skip=^" + longPrefix
	return schedule{
		inTurn: []pass{
			{dirs: raced, flags: []string{notLong}, race: true},
			{dirs: again, flags: []string{notLong + "|" + sequential, "-short"}, race: true},
			{dirs: partly, flags: []string{"-run=^Test(" + strings.Join(sample, "|") + ")", "-short"}, race: true},
			{dirs: plain, flags: []string{notLong}},
		},
		beside: pass{dirs: early, flags: []string{notLong, "-p=1"}},
	}
}

// testPackages runs all but the long tests of some packages. It goes on after a failure.
func (t tree) testPackages(dirs []string, out io.Writer) error {
	begun, s, r := time.Now(), t.scheduleOf(dirs), newReport(out)
	if err := collectSpoilt(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- s.beside.run(r.read) }()
	var err error
	for _, p := range s.inTurn {
		err = errors.Join(err, p.run(r.read))
	}
	err = errors.Join(err, <-ended)
	if err != nil && len(r.failed) > 0 {
		err = fmt.Errorf("failed: %s", strings.Join(r.failed, " "))
	}
	return errors.Join(err, r.summarise(time.Since(begun)))
}
