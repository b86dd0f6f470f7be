package probe

import (
	"context"
	"fmt"
	"runtime"
	"sync"

	"fermata/vmm/qemu/cpuid"
	"fermata/vmm/qemu/hardware"
)

// Machine names the parts of a machine that determine its processor.
type Machine struct {
	Accel string // kvm or tcg
	Type  string
	CPU   string // model and flags
}

// Trial describes the processor that a machine gets on this host.
type Trial struct {
	Gap   cpuid.Gap
	TSCHz uint64 // 0: unknown
}

// maxTrials bounds the results that an Info remembers, because users choose the machines.
const maxTrials = 64

// trials remembers the results of Try for one build of a binary.
type trials struct {
	mu    sync.Mutex
	known map[Machine]Trial // guarded by mu
}

func (t *trials) get(m Machine) (Trial, bool) {
	if t == nil {
		return Trial{}, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	trial, ok := t.known[m]
	return trial, ok
}

func (t *trials) put(m Machine, trial Trial) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.known == nil || len(t.known) >= maxTrials {
		t.known = map[Machine]Trial{}
	}
	t.known[m] = trial
}

// Try creates a small machine that never runs, and reports its processor. That takes about 0.1 s, but only the first
// time. If QEMU refuses the machine, the error quotes its reason.
func (i Info) Try(ctx context.Context, m Machine) (Trial, error) {
	if trial, ok := i.trials.get(m); ok {
		return trial, nil
	}
	trial, err := i.try(ctx, m)
	if err != nil {
		return Trial{}, fmt.Errorf("try cpu %s under %s: %w", m.CPU, m.Accel, err)
	}
	i.trials.put(m, trial)
	return trial, nil
}

func (i Info) try(ctx context.Context, m Machine) (trial Trial, err error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	// Without check=off, warnings about missing features would bury the reason for a failure.
	mon, end, err := start(ctx, i.Binary, "-accel", m.Accel, "-machine", m.Type, "-cpu", m.CPU+",check=off", "-m", "16M")
	if err != nil {
		return trial, err
	}
	defer func() { err = end(err) }()
	if trial.Gap, err = hardware.CPUGap(ctx, mon); err != nil {
		return trial, err
	}
	err = hardware.CPUProperties(ctx, mon, map[string]any{"tsc-frequency": &trial.TSCHz})
	return trial, err
}
