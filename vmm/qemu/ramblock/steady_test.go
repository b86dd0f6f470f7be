package ramblock

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
	"fermata/vmm"
)

func TestMergeable(t *testing.T) {
	const smaps = `10000-20000 rw-p 00000000 00:00 0
Anonymous:             0 kB
VmFlags: rd wr mr mw me ac
20000-30000 rw-p 00000000 00:00 0
Anonymous:             0 kB
VmFlags: rd wr mr mw me ac hg mg
`
	for addr, want := range map[uint64]bool{0x10000: false, 0x18000: true, 0x20000: true, 0x30000: false} {
		if got := mergeable(smaps, vmm.Memory{Addr: addr, Size: 0x10000}); got != want {
			t.Errorf("memory at %#x is mergeable: %t, want %t", addr, got, want)
		}
	}
}

func TestSteady_RefusesWhatKSMMerges(t *testing.T) {
	mustrun.Need(t, mustrun.KSM)
	b, err := unix.Mmap(-1, 0, 1<<20, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Munmap(b) }() // fails only for invalid arguments
	addr := reflect.ValueOf(b).Pointer()
	mem := vmm.Memory{Name: "pc.ram", Addr: uint64(addr), Offset: int64(addr), Size: 1 << 20}
	if err := Steady(mem, os.Getpid()); err != nil {
		t.Errorf("memory that is not mergeable: %v", err)
	}
	if err := unix.Madvise(b, unix.MADV_MERGEABLE); err != nil {
		t.Fatal(err)
	}
	if err := Steady(mem, os.Getpid()); err == nil || !strings.Contains(err.Error(), "mem-merge=off") {
		t.Errorf("mergeable memory: %v, want a refusal with the remedy", err)
	}
}
