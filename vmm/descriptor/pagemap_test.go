package descriptor

import (
	"os"
	"reflect"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/protocol/mustrun"
)

func TestData_OfAnonymousMemory(t *testing.T) {
	mustrun.Need(t, mustrun.Root) // others cannot recognise the page of zeros
	const size = 2*PageTableBytes + 3*pageBytes
	b, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Munmap(b) }()     // fails only for invalid arguments
	_ = unix.Madvise(b, unix.MADV_NOHUGEPAGE) // fails on a kernel without huge pages
	b[0] = b[5*pageBytes] + 1                 // a page that was only read stays a hole
	b[PageTableBytes-1], b[PageTableBytes], b[size-1] = 1, 1, 1
	mem, err := os.Open("/proc/self/mem")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = mem.Close() }() // we have only read from it
	data, err := Data(mem, int64(reflect.ValueOf(b).Pointer()), size)
	want := []extent.Extent{
		{Len: pageBytes}, {Off: PageTableBytes - pageBytes, Len: 2 * pageBytes}, {Off: size - pageBytes, Len: pageBytes},
	}
	if got := slices.Collect(data.All()); err != nil || !slices.Equal(got, want) {
		t.Errorf("data %v, %v, want %v", got, err, want)
	}
}
