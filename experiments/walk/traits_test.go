package main

import (
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/tally"
)

func TestSeeds_WithAndWithout(t *testing.T) {
	settings := func(line string, seed int) plan.Settings {
		o, _, err := parse(strings.Fields(line), io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		return o.nth(seed).Settings
	}
	busy := 0
	for seed := range 100 {
		drawn := settings("-without container", seed)
		if drawn.Shape.Busy {
			busy++
		}
		forced := settings("-with busy,two-vcpus -without container,large-frames", seed).Shape
		want := drawn.Shape
		if want.Busy, want.CPUs, want.MTU = true, 2, 0; forced != want {
			t.Fatalf("seed %d has the shape %+v, want %+v", seed+1, forced, want)
		}
	}
	if busy < 20 || busy > 50 {
		t.Errorf("%d of 100 seeds are busy, want about a third", busy)
	}
}

func TestSeeds_MovesWithWishes(t *testing.T) {
	o, _, err := parse([]string{"-moves", "prune,rollback+failpoint:--lazy:create"}, io.Discard)
	script := o.nth(0).Script
	if err != nil || fmt.Sprint(script) != "[prune rollback + failpoint]" {
		t.Fatalf("the moves are %v, %v", script, err)
	}
	r := rand.New(rand.NewPCG(1, 1))
	for range 20 {
		equal := plan.Prefer(r, script[1].Wishes, "", "--lazy-disks", "--lazy")
		containing := plan.Prefer(r, script[1].Wishes, "after-stop", "after-create")
		if equal != "--lazy" || containing != "after-create" {
			t.Fatalf("the wishes %v choose %q and %q", script[1].Wishes, equal, containing)
		}
	}
}

// rareSteps are those that few moves of a seed draw, each with a seed of its move that leads far.
var rareSteps = []plan.Move{
	{Step: "upgrade", Seed: 1}, {Step: "checkpoint", Beside: []string{"deaf-guest"}}, {Step: "inject-filtered"},
	{Step: "power-off", Seed: 1}, {Step: "mistakes"}, {Step: "tight-pause"}, {Step: "odd-machine"}, {Step: "uplink"},
	{Step: "bridged"}, {Step: "adopt"}, {Step: "remove-image"}, {Step: "damage-pack"}, {Step: "move-base"},
	{Step: "firmware"}, {Step: "trace"}, {Step: "repeat"}, {Step: "direct"}, {Step: "overdue"}, {Step: "outcast"},
	{Step: "checkpoint", Beside: []string{"ambush"}, Wishes: []string{"before-persist", "kill-qemu"}},
}

// TestLong_WalkRareSteps takes each rare step once, with guests that have all traits. It takes about 4 minutes.
func TestLong_WalkRareSteps(t *testing.T) {
	cfg := prepared(t, "-with", "busy,large-frames,two-vcpus,cards,excluded-memory,avx,small-thresholds,cgroups").nth(0)
	cfg.Settings.Disks, cfg.Script = []plan.Disk{plan.External}, rareSteps
	out, err := walkSeed(t.Context(), cfg, t.Output())
	if err != nil || out.Finding != nil {
		t.Fatalf("found %v, %v", out.Finding, err)
	}
	for _, m := range cfg.Script {
		if out.Tally.Outcomes[m.Step][tally.Succeeded] == 0 {
			t.Errorf("%s has not succeeded: %v", m.Step, out.Tally.Outcomes[m.Step])
		}
	}
}

// TestLong_WalkTinyCapture gives three busy guests of one node less memory for copies than one of them needs, so that
// QEMU's own writes meet a budget that is used up. It takes about 1 minute.
func TestLong_WalkTinyCapture(t *testing.T) {
	cfg := prepared(t).Config
	cfg.Settings = plan.Settings{
		Nodes: []plan.Memory{plan.Shared}, CaptureMiB: 2, Compression: "s2", Guests: 3, GuestMiB: 16,
		Disks: []plan.Disk{plan.Empty}, Shape: guest.Shape{Busy: true, MTU: 9000},
	}
	for seed := range uint64(10) {
		cfg.Script = append(cfg.Script, plan.Move{Step: "checkpoint", Seed: seed})
	}
	cfg.Script = append(cfg.Script, plan.Move{Step: "rollback"})
	if out, err := walkSeed(t.Context(), cfg, t.Output()); err != nil || out.Finding != nil {
		t.Fatalf("found %v, %v", out.Finding, err)
	}
}

// TestLong_WalkFullDisk pauses one guest for seconds while the other sends to it, which may cost frames but nothing
// else. It takes about 1 minute.
func TestLong_WalkFullDisk(t *testing.T) {
	cfg := prepared(t).Config
	cfg.Settings = plan.Settings{
		Nodes: []plan.Memory{plan.Shared, plan.Shared}, CaptureMiB: 64, Compression: "s2", Guests: 2, GuestMiB: 16,
		Disks: []plan.Disk{plan.Empty}, Shape: guest.Shape{Busy: true, MTU: 65520},
	}
	cfg.Script = []plan.Move{
		{Step: "checkpoint", Seed: 0}, // then the guests write to their disks
		{Step: "state-full", Seed: 6}, // on one node, for longer than a lease
		{Step: "checkpoint"}, {Step: "rollback"}, {Step: "console-full"},
	}
	out, err := walkSeed(t.Context(), cfg, t.Output())
	if err != nil || out.Finding != nil {
		t.Fatalf("found %v, %v", out.Finding, err)
	}
	if out.Tally.Seen["guests that waited for storage"]["lost-frames"] == 0 {
		t.Error("no queue has overflowed")
	}
}
