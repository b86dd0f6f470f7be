package qemu

import (
	"errors"
	"strings"
	"testing"

	"fermata/vmm/qemu/probe"
)

func TestMemoryKind_Anonymous(t *testing.T) {
	works, lacks := func() error { return nil }, func() error { return errors.ErrUnsupported }
	for _, tc := range []struct {
		name              string
		kind              MemoryKind
		shared, anonymous func() error
		xen, want         bool
	}{
		{"a kernel that protects both", "", works, works, true, false},
		{"RHEL 9", "", lacks, works, true, true},
		{"RHEL 9, auto", MemoryAuto, lacks, works, true, true},
		{"RHEL 9, a QEMU that must migrate", MemoryAuto, lacks, works, false, false},
		{"RHEL 9, shared", MemoryShared, lacks, works, true, false},
		{"no protection at all", MemoryAuto, lacks, lacks, true, false},
		{"huge", MemoryHuge, works, works, true, true},
		{"huge, under TCG", MemoryHuge, works, works, true, false},
		{"huge, under TCG on RHEL 9", MemoryHuge, lacks, works, true, true},
		{"huge, but it could not be captured live", MemoryHuge, works, lacks, true, false},
		{"anonymous", MemoryAnonymous, works, works, true, true},
	} {
		info, pays := probe.Info{HasXenSave: tc.xen}, func() bool { return !strings.Contains(tc.name, "TCG") }
		if got := tc.kind.anonymous(info, t.TempDir(), tc.shared, tc.anonymous, pays); got != tc.want {
			t.Errorf("%s: anonymous is %t, want %t", tc.name, got, tc.want)
		}
	}
	if MemoryKind("private").Validate() == nil {
		t.Error("an unknown kind of memory is valid")
	}
}
