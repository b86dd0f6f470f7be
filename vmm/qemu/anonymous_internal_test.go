package qemu

import (
	"errors"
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
		{"anonymous", MemoryAnonymous, works, works, true, true},
	} {
		if got := tc.kind.anonymous(probe.Info{HasXenSave: tc.xen}, t.TempDir(), tc.shared, tc.anonymous); got != tc.want {
			t.Errorf("%s: anonymous is %t, want %t", tc.name, got, tc.want)
		}
	}
	if MemoryKind("private").Validate() == nil {
		t.Error("an unknown kind of memory is valid")
	}
}
