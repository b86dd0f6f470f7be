package qemu_test

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"fermata/vmm"
	"fermata/vmm/qemu"
)

// fingerprintOf returns the fingerprint of a running machine.
func fingerprintOf(t *testing.T, m *qemu.Machine) qemu.Fingerprint {
	t.Helper()
	d, err := m.Fingerprint(t.Context())
	must(t, err)
	return d
}

// The guest was saved on a node without POPCNT (bit 23 of ECX in leaf 1), by a version that recorded no names.
func TestLike_HidesFurtherFeatures(t *testing.T) {
	c := smallConfig(t, "first")
	c.CPU = "Nehalem-v1"
	saved := fingerprintOf(t, launch(t, c))
	saved.CPUMissing, saved.CPULacks = "00000001:ECX=00800000", ""

	c = smallConfig(t, "second")
	c.CPU, c.Accel = "Nehalem-v1", qemu.Auto
	m := launch(t, c.Like(saved))
	is := fingerprintOf(t, m)
	must(t, saved.Compatible(is))
	if is.CPUMissing != saved.CPUMissing {
		t.Errorf("the next checkpoint would record %q as missing, want %q", is.CPUMissing, saved.CPUMissing)
	}
	line, err := os.ReadFile("/proc/" + strconv.Itoa(m.PID()) + "/cmdline")
	must(t, err)
	if !slices.Contains(strings.Split(string(line), "\x00"), "Nehalem-v1,-popcnt") {
		t.Errorf("QEMU runs as %q, want it without popcnt", line)
	}
}

func TestLike_AutoFollowsTheSavedAccelerator(t *testing.T) {
	for _, saved := range []qemu.Accel{qemu.KVM, qemu.TCG} {
		if got := (qemu.Config{Accel: qemu.Auto}).Like(qemu.Fingerprint{Accel: saved}).Accel; got != saved {
			t.Errorf("auto is %s for a guest that was saved under %s", got, saved)
		}
	}
}

// The guest was saved on a node with AVX-512, which TCG does not emulate.
func TestPreview_NamesLostFeatures(t *testing.T) {
	c := smallConfig(t, "g")
	c.CPU = "Skylake-Server-v1"
	saved, err := c.Preview(t.Context(), 0)
	must(t, err)
	saved.CPUMissing = "none"
	here, err := c.Like(saved).Preview(t.Context(), 0)
	must(t, err)
	if err := saved.Compatible(here); !errors.Is(err, vmm.ErrIncompatible) || !strings.Contains(err.Error(), "avx512f") {
		t.Errorf("error %v, want one that names avx512f", err)
	}
}

func TestPreview_RefusesAFlagThatTheHostLacks(t *testing.T) {
	c := smallConfig(t, "g")
	c.CPU = "Skylake-Server-v1,+aes,+avx512f"
	_, err := c.Preview(t.Context(), 0)
	if !errors.Is(err, vmm.ErrUnsupported) || !strings.HasSuffix(err.Error(), "lacks the cpu features avx512f") {
		t.Errorf("error %v, want one that names only avx512f", err)
	}
}

// A node that refused here would undo a restart on which the operator has insisted.
func TestCompatible_LeavesTheVendorToTheCoordinator(t *testing.T) {
	d := qemu.Fingerprint{QEMU: "7.2.22", Accel: qemu.KVM}
	must(t, d.SavedOn("GenuineIntel").Compatible(d.SavedOn("AuthenticAMD")))
}
