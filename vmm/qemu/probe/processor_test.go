package probe_test

import (
	"slices"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
	"fermata/vmm/qemu/cpuid"
	"fermata/vmm/qemu/probe"
)

func installed(t *testing.T) probe.Info {
	t.Helper()
	mustrun.Need(t, mustrun.QEMU)
	info, err := probe.Binary(t.Context(), "", nil)
	if err != nil {
		t.Fatal(err)
	}
	return info
}

// Older checkpoints record only bits. They must get the names that QEMU uses.
func TestTry_BitsHaveTheNamesOfQEMU(t *testing.T) {
	info := installed(t)
	for _, cpu := range []string{"Icelake-Server-v1,+amx-tile,+avx-vnni,+movdiri", "EPYC-Milan-v1,+invtsc"} {
		trial, err := info.Try(t.Context(), probe.Machine{Accel: "tcg", Type: "q35", CPU: cpu})
		if err != nil {
			t.Fatal(err)
		}
		named, decoded := trial.Gap.Features(), cpuid.Gap{Words: trial.Gap.Words}.Features()
		if len(named) == 0 || !slices.Equal(named, decoded) {
			t.Errorf("%s lacks %v by its bits, but %v by QEMU's names", cpu, decoded, named)
		}
	}
}

func TestTry_QuotesQEMU(t *testing.T) {
	_, err := installed(t).Try(t.Context(), probe.Machine{Accel: "tcg", Type: "q35", CPU: "qemu64,+avx9"})
	if err == nil || !strings.Contains(err.Error(), "avx9' not found") || strings.Contains(err.Error(), "connection") {
		t.Errorf("error %v, want QEMU's complaint about the flag", err)
	}
}

func TestBinary_TCGHasTheBaseline(t *testing.T) {
	p := installed(t).TCG
	if len(p.Models) != 1 || len(p.Models[0].Lacks) > 0 || !slices.Contains(p.Models[0].Has, "sse4.2") {
		t.Errorf("models %+v, want a complete one with sse4.2", p.Models)
	}
	if !slices.Contains(p.Features, "aes") || slices.Contains(p.Features, "svm") {
		t.Errorf("features %v, want aes but no nested virtualisation", p.Features)
	}
}

func TestKVM_AMachineGetsWhatItReports(t *testing.T) {
	mustrun.Need(t, mustrun.KVM)
	info := installed(t)
	p, err := info.KVM(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if p, err = info.Confirm(t.Context(), p); err != nil {
		t.Fatal(err)
	}
	if !slices.Contains(p.Features, "lm") || len(p.Models) == 0 || p.PhysBits < 36 {
		t.Fatalf("processor %+v, want a 64-bit one with a model and its address width", p)
	}
	cpu := p.Models[0].Name + ",+" + strings.Join(p.Features, ",+")
	trial, err := info.Try(t.Context(), probe.Machine{Accel: "kvm", Type: "q35", CPU: cpu})
	if err != nil {
		t.Fatal(err)
	}
	if got := trial.Gap.Features(); !slices.Equal(got, p.Models[0].Lacks) {
		t.Errorf("a machine lacks %v, but the model was said to lack %v", got, p.Models[0].Lacks)
	}
}

func TestHost_HasAVendorAndAnAddressWidth(t *testing.T) {
	if vendor, bits := probe.Vendor(), probe.PhysBits(); vendor == "" || len(vendor) > 12 || bits < 36 {
		t.Errorf("vendor %q with %d bits, want a name of CPUID and at least 36", vendor, bits)
	}
}
