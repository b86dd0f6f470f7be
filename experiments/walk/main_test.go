package main

import (
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
	"fermata/experiments/walk/internal/tally"
	"fermata/protocol/mustrun"
)

func TestMain(m *testing.M) {
	if rig.IsIsolated() {
		main()
	}
	m.Run()
}

func needInstallation(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("runs whole installations")
	}
	mustrun.Need(t, mustrun.Root, mustrun.NetNS, mustrun.QEMU, mustrun.UFFD, mustrun.Tools, mustrun.GuestImage)
}

func prepared(t *testing.T, args ...string) options {
	t.Helper()
	needInstallation(t)
	o, _, err := parse(append(args, "-slow", "2", "-dir", t.TempDir(), "-guest-dir", mustrun.GuestDir(t)), io.Discard)
	if err == nil {
		err = o.build(t.Context(), t.TempDir())
	}
	if err != nil {
		t.Fatal(err)
	}
	return o
}

// TestWalk is the short form of the long tests. A busy machine takes fewer steps in its minute, so it runs beside no
// other, and goes on until it has taken enough. It leaves out what takes seconds, or needs more of the machine.
func TestWalk(t *testing.T) {
	const enough = 25
	o := prepared(t, "-for", "1m", "-at-least", strconv.Itoa(enough), "-seeds", "100", "-steps", "50",
		"-without", contained+",busy,disk-repository,cgroups,deaf-guest,power-off,tight-pause,overdue,outcast")
	r, err := walkSeeds(t.Context(), o, t.Output())
	r.print(t.Output())
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range r.Failures {
		t.Error(f.Repeat)
	}
	if r.Moves < enough {
		t.Errorf("the walk has taken %d steps, want at least %d", r.Moves, enough)
	}
	if len(r.Seen["ways of loading"]) == 0 {
		t.Error("no guest was restored")
	}
}

// containerSeed is the first one whose guests are containers.
const containerSeed = "2"

// TestLong_Walk_Container has a script, because a minute has too few steps with Linux to leave them to chance.
// It takes about 7 minutes.
func TestLong_Walk_Container(t *testing.T) {
	t.Parallel()
	cfg := prepared(t, "-seed", containerSeed).nth(0)
	cfg.Script = []plan.Move{
		{Step: "replace-image", Seed: 1}, {Step: "lose-image"}, {Step: "purge-cache"}, {Step: "login"},
		{Step: "reboot", Seed: 3}, // through a login
		{Step: "campaign-services"},
	}
	cfg.Settings.Hooks = true
	out, err := walkSeed(t.Context(), cfg, t.Output())
	if err != nil || out.Finding != nil {
		t.Fatalf("found %v, %v", out.Finding, err)
	}
	for _, m := range cfg.Script {
		if out.Tally.Outcomes[m.Step][tally.Succeeded] != 1 {
			t.Errorf("%s has not succeeded: %v", m.Step, out.Tally.Outcomes[m.Step])
		}
	}
	if taken := out.Tally.Seen["checkpoints taken"]; taken["with references"] == 0 {
		t.Errorf("no checkpoint refers to the image: %v", taken)
	}
}

func TestSeeds_OneInFourHasContainers(t *testing.T) {
	for line, want := range map[string]int{"": 25, "-without container": 0, "-guest main.go": 0} {
		o, _, err := parse(strings.Fields(line), io.Discard)
		got := 0
		for i := range 100 {
			if o.nth(i).Settings.Container {
				got++
			}
		}
		if err != nil || got != want {
			t.Errorf("with %q, %d of 100 seeds have containers, %v; want %d", line, got, err, want)
		}
	}
}

// lie is a script in front of the real binary, which changes what a command does.
type lie struct {
	want          model.Kind
	step, command string
	instead       string // $f is the binary, with the flag for the rig
}

func (l lie) wantFound(t *testing.T, o options) {
	t.Parallel()
	l.find(t, o)
}

// find returns the text of the finding.
func (l lie) find(t *testing.T, o options) string {
	cfg := o.Config
	cfg.Fermata, cfg.Script = filepath.Join(t.TempDir(), "fermata"), []plan.Move{{Step: l.step}}
	cfg.Settings = plan.Settings{
		Nodes: []plan.Memory{plan.Shared}, CaptureMiB: 64, Compression: "s2", Guests: 2, GuestMiB: 16,
	}
	if o.hasContainers() {
		cfg.Settings = cfg.Settings.InContainers(cfg.Seed)
	}
	script := "#!/bin/sh -e\nf=" + o.Fermata + "\n" +
		`[ "$3" = ` + l.command + ` ] || exec $f "$@"; f="$f $1 $2"; shift 2; ` + l.instead
	if err := os.WriteFile(cfg.Fermata, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	out, err := walkSeed(t.Context(), cfg, t.Output())
	if err != nil || out.Finding == nil || out.Finding.Kind != l.want {
		t.Fatalf("found %v, %v; want %s", out.Finding, err, l.want)
	}
	return out.Finding.Text
}

func TestWalk_FindsWhatIsWrong(t *testing.T) {
	o := prepared(t)
	for _, l := range []lie{
		{model.WrongInstant, "rollback", "rollback", `$f "$@" --dry-run`},
		{model.WrongData, "rollback", "rollback",
			`$f "$@" --lazy=false; $f inject w flip --guests g2 --memory 0x400000+4MiB >&2`},
		{model.Rebooted, "rollback", "rollback", `$f "$@"; $f inject w reset --guests g2 >&2`},
		{model.LostCheckpoint, "compact", "repo", `$f checkpoints delete w@2`},
	} {
		t.Run(string(l.want), func(t *testing.T) { l.wantFound(t, o) })
	}
}

func TestParse(t *testing.T) {
	for _, line := range []string{
		"-steps 0", "-accel xen", "-without nothing", "-without checkpoint",
		"-fermata /nope", "-favour nothing", "-moves nothing", "-moves cancel", "-moves checkpoint+adopt",
	} {
		if _, _, err := parse(strings.Fields(line), io.Discard); err == nil {
			t.Errorf("%s was accepted", line)
		}
	}
	o, _, err := parse(strings.Fields("-seeds 9 -without prune,drain -fermata main.go"), io.Discard)
	if want := " -fermata=main.go -without=prune,drain"; err != nil || o.repeat != want {
		t.Errorf("a repetition gets %q, %v; want %q", o.repeat, err, want)
	}
}

func TestReport_ShowsPairsAndFailures(t *testing.T) {
	r := report{Tally: tally.New(), Failures: []failure{{Finding: model.Finding{Kind: model.Leak}, Repeat: "again"}}}
	r.Add(tally.Tally{
		Pairs:    tally.Table[string]{"checkpoint": {"checkpoint": 2, "transient": 1}},
		Overlaps: tally.Table[string]{"checkpoint": {"transient": 1, "drain": 1}},
	})
	var out strings.Builder
	r.print(&out)
	for _, want := range []string{" >.#|.", "ordered pairs: 2 of", "FAIL leak", "repeat: again"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the report lacks %q:\n%s", want, &out)
		}
	}
}
