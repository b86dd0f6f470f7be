package monitor

import (
	"testing"

	"fermata/vmm/qmp"
)

func TestFailureOf(t *testing.T) {
	for state, want := range map[string]string{
		"paused":         "",
		"io-error":       "",
		"finish-migrate": "", // a checkpoint passes through this state
		"internal-error": "KVM has reported an internal error",
		"shutdown":       "it has shut down",
		"guest-panicked": "its kernel panicked",
		"suspended":      `its QEMU is in run state "suspended"`,
	} {
		if got := FailureOf(qmp.RunState{Status: state}); got != want {
			t.Errorf("%s: %q, want %q", state, got, want)
		}
	}
}
