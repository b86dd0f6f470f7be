package trials

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/experiments/labrun"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

const benchCluster = "fermata-bench"

type benchFigure struct {
	N           int
	Min, Max    float64
	NotMeasured string `json:"not_measured"`
}

// bench runs the command, and returns its figures by name.
func (r *rig) bench(flags ...string) map[string]benchFigure {
	r.Helper()
	var doc map[string]json.RawMessage
	r.must(&doc, append([]string{"bench", "-o", "json"}, flags...)...)
	figures := map[string]benchFigure{}
	for name, value := range doc {
		if strings.HasSuffix(name, "_ms") || strings.HasSuffix(name, "_us") || strings.HasSuffix(name, "_per_s") {
			var f benchFigure
			r.check(json.Unmarshal(value, &f))
			figures[name] = f
		}
	}
	r.Logf("%+v\n%s", figures, doc["advice"])
	if len(figures) < 23 || len(doc["advice"]) < 100 {
		r.Errorf("figures or advice are missing")
	}
	r.wantNoBench()
	return figures
}

// wantMeasured checks that all figures have n values, and that none but those of lost work can be zero.
func (r *rig) wantMeasured(figures map[string]benchFigure, n int) {
	r.Helper()
	for name, f := range figures {
		if f.N < n || f.Min <= 0 && !strings.Contains(name, "lost") {
			r.Errorf("%s: %+v, want %d positive values", name, f, n)
		}
	}
}

// wantNoBench checks that the lab has no cluster, guest, checkpoint or pack.
func (r *rig) wantNoBench() {
	r.Helper()
	if _, err := r.Cluster(r.Context(), benchCluster); fault.ClassOf(err) != fault.NotFound {
		r.Errorf("the cluster is left: %v", err)
	}
	if left, err := r.Checkpoints(r.Context(), ""); err != nil || len(left) > 0 {
		r.Errorf("checkpoints %v are left (%v)", left, err)
	}
	for _, dir := range []string{filepath.Join(r.Dir, "repository", "packs"), r.MemoryDir()} {
		r.check(filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			if err == nil && !d.IsDir() {
				r.Errorf("%s is left", path)
			}
			return err
		}))
	}
}

// benchUntil starts the command, and returns when it has begun a step.
func (r *rig) benchUntil(step, size string) *exec.Cmd {
	r.Helper()
	cmd := exec.CommandContext(r.Context(), r.Fermata, "--lab", r.Dir, "bench", "--size", size, "--progress=plain",
		"--rounds=1")
	cmd.Stdout = new(strings.Builder)
	said, err := cmd.StderrPipe()
	r.check(err)
	r.check(cmd.Start())
	for lines := bufio.NewScanner(said); lines.Scan(); {
		if r.Log(lines.Text()); strings.Contains(lines.Text(), step) {
			return cmd
		}
	}
	r.Fatalf("no step %q: %v", step, cmd.Wait())
	return nil
}

// It takes about 1 minute.
func TestLong_Bench_MeasuresAllAndLeavesNothing(t *testing.T) {
	r := newRig(t, 2, "--kernel-network")
	r.start()
	r.wantMeasured(r.bench("--size", "16MiB", "--rounds", "1"), 1)
	cmd := r.benchUntil("default checkpoint", "16MiB")
	r.interruptBench(cmd)
	finished := regexp.MustCompile(`(?s)\ndirect write +MiB/s +[0-9].*\nmetadata, commit a file +us +[0-9].*ended early`)
	if said := fmt.Sprint(cmd.Stdout); !finished.MatchString(said) {
		r.Errorf("an interrupted run prints:\n%s", said)
	}
	r.refused(fault.NoSpace, []string{"lower --size"}, "bench", "--size", "8GiB")
	r.refused(fault.Invalid, []string{"multiple of 2 MiB"}, "bench", "--size", "17MiB")
	for _, req := range []*api.MeasureStorageRequest{{}, {Nodes: []string{"n1"}, Bytes: 8 << 30}} {
		_, err := labrun.Ask(t.Context(), r.Lab, api.OperatorClient.MeasureStorage, req)
		if fault.ClassOf(err) != fault.Invalid {
			t.Errorf("%v: %v", req, err)
		}
	}
}

// TestLong_Bench runs the command with its defaults, and disturbs it. It takes about 5 minutes.
func TestLong_Bench(t *testing.T) {
	r := newRig(t, 2, "--kernel-network")
	r.start()
	step := func(name string, run func(*rig)) {
		t.Run(name, func(t *testing.T) {
			sub := *r
			sub.T = t
			run(&sub)
		})
	}
	step("defaults", (*rig).benchDefaults)
	step("interrupted", (*rig).benchInterrupted)
	step("aborted", (*rig).benchAborted)
	step("killed", (*rig).benchKilled)
	step("foreign", (*rig).benchBesideForeign)
}

func (r *rig) benchDefaults() {
	figures := r.bench()
	r.wantMeasured(figures, 3)
	// The guests' own clocks would miss the pause.
	lost, pause := figures["stop_mode_lost_work_ms"], figures["stop_mode_pause_ms"]
	noise := figures["no_checkpoint_lost_work_ms"]
	if lost.Max+max(noise.Max, -noise.Min) < pause.Min/2 {
		r.Errorf("guests lose %+v by a pause of %+v", lost, pause)
	}
}

func (r *rig) benchInterrupted() {
	for _, step := range []string{"boot the guests", "direct write", "mode stop", "eager restart"} {
		r.interruptBench(r.benchUntil(step, "64MiB"))
	}
}

func (r *rig) interruptBench(cmd *exec.Cmd) {
	r.Helper()
	r.check(cmd.Process.Signal(os.Interrupt))
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 130 {
		r.Errorf("after an interrupt: %v", err)
	}
	r.wantNoBench()
}

// benchAborted interrupts a checkpoint that has finished some packs, which only a sweep removes.
func (r *rig) benchAborted() {
	cmd := r.benchUntil("first checkpoint", "512MiB")
	r.check(labrun.Poll(r.Context(), 5*time.Minute, "packs", func() (bool, error) {
		packs, err := filepath.Glob(filepath.Join(r.Dir, "repository", "packs", "*", "*.pack"))
		return len(packs) > 4, err
	}))
	r.interruptBench(cmd)
}

func (r *rig) benchKilled() {
	cmd := r.benchUntil("default checkpoint", "64MiB")
	r.check(cmd.Process.Signal(syscall.SIGSTOP))
	r.refused(fault.Busy, []string{"another benchmark"}, "bench", "--clean")
	r.check(cmd.Process.Kill())
	_ = cmd.Wait() // it was killed
	_, err := r.Cluster(r.Context(), benchCluster)
	r.check(err)
	r.check(labrun.Poll(r.Context(), time.Minute, "a checkpoint without the mark, as from a drain", func() (bool, error) {
		return r.Command(r.Context(), io.Discard, nil, "checkpoint", benchCluster) == nil, nil
	}))
	figures := r.bench("--on", "n2", "--size", "16MiB", "--rounds", "1")
	if f := figures["fabric_mib_per_s"]; f.N != 0 || !strings.Contains(f.NotMeasured, "two nodes") {
		r.Errorf("the fabric of one node: %+v", f)
	}
}

// benchBesideForeign gives the benchmark's name to a cluster of somebody else.
func (r *rig) benchBesideForeign() {
	r.cluster = benchCluster
	r.bring()
	id := r.checkpoint().ID
	r.refused(fault.Exists, []string{"cluster " + benchCluster}, "bench")
	r.ticking(time.Minute)
	r.must(nil, "down", benchCluster)
	r.must(nil, "bench", "--clean")
	r.refused(fault.Exists, []string{id}, "bench")
	r.must(nil, "checkpoints", "delete", id)
}
