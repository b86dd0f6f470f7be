package process

import (
	"errors"
	"math"
	"os"
	"testing"

	"fermata/internal/descriptortest"
	"fermata/vmm"
)

func TestIdentify_UnreadableIsNotGone(t *testing.T) {
	descriptortest.Exhausted(t, func() {
		if _, err := Identify(os.Getpid()); err == nil || errors.Is(err, vmm.ErrGone) {
			t.Errorf("without descriptors: %v, want another error than %v", err, vmm.ErrGone)
		}
	})
	id, err := Identify(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	for _, id.PID = range []int{0, math.MaxInt32} {
		if _, err := id.Open(); !errors.Is(err, vmm.ErrGone) {
			t.Errorf("open process %d: %v, want %v", id.PID, err, vmm.ErrGone)
		}
	}
}
