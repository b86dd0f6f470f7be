package descriptor_test

import (
	"errors"
	"os"
	"reflect"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/protocol/mustrun"
	"fermata/vmm/descriptor"
	"fermata/vmm/uffd"
)

// Reading a hole through a mapping would fill it in the file.
func TestData_LeavesOutTheHolesOfAMappedFile(t *testing.T) {
	mustrun.Need(t, mustrun.Root, mustrun.UFFD)
	const page, size = 4096, 8 * 4096
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	file, err := unix.MemfdCreate("base", unix.MFD_CLOEXEC)
	must(err)
	_, err = unix.Pwrite(file, []byte{1}, 2*page) // the process never touches this page
	must(err, unix.Ftruncate(file, size))
	memory, err := unix.Mmap(file, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE)
	must(err)
	memory[5*page] = 1 // only the process has this one
	must(unix.Fallocate(file, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 5*page, page), unix.Close(file))
	all := uffd.Range{Addr: uint64(reflect.ValueOf(memory).Pointer()), Len: size}
	fd, err := uffd.New()
	must(err)
	mem, err := os.Open("/proc/self/mem")
	must(err, fd.RegisterMissing(all), fd.Protect(all))
	defer func() { must(mem.Close(), fd.Close(), unix.Munmap(memory)) }()

	data, err := descriptor.Data(mem, int64(all.Addr)+page, size-page)
	want := []extent.Extent{{Off: page, Len: page}, {Off: 4 * page, Len: page}}
	if got := slices.Collect(data.All()); err != nil || !slices.Equal(got, want) {
		t.Errorf("data %v, %v, want %v", got, err, want)
	}
}
