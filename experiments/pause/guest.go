package main

import (
	"fmt"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/peer"
)

// While they are checkpointed, the guests rewrite a region of memory, at a rate that an emulated
// processor can sustain. The rest of memory, except for what the guest's system needs, is
// written only once. All of it has data that cannot be compressed or deduplicated.
const (
	loadSize = 64 * mib
	loadRate = 20 // MiB/s

	// systemSize is memory for the guest's system; guests with 160 MiB boot easily. In
	// addition, Linux needs a fraction of all memory to manage its pages and as free memory.
	// At 4 GiB, a 40th was too little, so that Linux killed the load, and a 16th was enough.
	systemSize = 160 * mib
	systemPart = 16

	// heartbeat is the time between two lines on the console, whose gaps show the silence.
	heartbeat = 5 * time.Millisecond

	// reportEvery is the time between two reports of the load.
	reportEvery = 50 * time.Millisecond

	// warmUp is the time by the guest's clock that the load runs before measurements. By then,
	// TCG has translated the program.
	warmUp = 2 * time.Second
)

// An idle guest rewrites a page every few seconds.
const (
	idleSize      = mib
	idleRate      = 0.001 // MiB/s
	idleHeartbeat = time.Second
)

// guest describes the guest that all methods boot for one size.
type guest struct {
	memory  size
	kernel  string
	initrd  string
	idle    bool
	cmdline string
}

// ballast returns the size of the memory with incompressible data that is written only once.
func (g guest) ballast() size {
	return (g.memory - g.memory/systemPart - systemSize - loadSize) / mib * mib
}

// load returns the size of the memory that is rewritten all the time.
func (g guest) load() size {
	if g.idle {
		return idleSize
	}
	return loadSize
}

func newGuest(memory size, kernel, initrd string, idle bool) (guest, error) {
	g := guest{memory: memory, kernel: kernel, initrd: initrd, idle: idle}
	app := guests.Cluster{
		Count: 1, Work: guests.RunDirty, Tick: heartbeat,
		Writer: guests.Writer{MiB: int(g.load() / mib), BallastMiB: int(g.ballast() / mib), Rate: loadRate, Every: reportEvery},
	}
	if idle {
		app.Tick, app.Writer.Rate, app.Writer.Every = idleHeartbeat, idleRate, idleHeartbeat
	}
	if err := app.Validate(); err != nil {
		return guest{}, fmt.Errorf("describe guest: %w", err)
	}
	g.cmdline = app.Cmdline(1)
	return g, nil
}

// clusterName is the name of the cluster in the lab.
const clusterName = "pause"

// specification returns the specification of a cluster with the guest g.
func (g guest) specification() []byte {
	var b strings.Builder
	fmt.Fprintf(&b, "name: %s\nnetworks:\n  - name: lan\n", clusterName)
	fmt.Fprintf(&b, "defaults:\n  accel: %s\n  machine: %s\n  cpu: %s\n  memory: %s\n  vcpus: 1\n", peer.Accel, peer.Machine, peer.CPU, g.memory)
	fmt.Fprintf(&b, "  kernel: %s\n  initrd: %s\n", g.kernel, g.initrd)
	fmt.Fprintf(&b, "guests:\n  - name: %s\n    cmdline: %q\n    nics:\n      - network: lan\n", guests.Name(1), g.cmdline)
	// Copying 4 GiB during the pause may take longer than the usual budget.
	b.WriteString("policies:\n  pause_budget: 1m\n")
	return []byte(b.String())
}
