package admission_test

import (
	"testing"

	"fermata/internal/descriptortest"
	"fermata/nodeagent/admission"
	"fermata/vmm/qemu"
)

func TestRoster_DropsOnlyAttemptsThatHaveEnded(t *testing.T) {
	n := newNode(t)
	anchor := n.anchor(t, alice)
	var roster admission.Roster
	want := func(when string, count int) {
		if all := roster.Attempts(n.Dir); len(all) != count {
			t.Errorf("%s: attempts %v, want %d", when, all, count)
		}
	}
	want("at first", 1)
	descriptortest.Exhausted(t, func() { want("without descriptors", 1) })
	must(t, anchor.Process.Kill())
	_ = anchor.Wait() // it was killed
	want("after the anchor's death", 0)
}

// The end of a job relies on it.
func TestEndStrays_FailsIfItCannotLook(t *testing.T) {
	dir := t.TempDir()
	descriptortest.Exhausted(t, func() {
		if _, err := qemu.EndStrays(t.Context(), dir); err == nil {
			t.Error("without descriptors, all guests count as ended")
		}
	})
}
