package descriptor

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
)

const pageBytes = 4096

// Data returns which of the size bytes of f from offset base on are not holes (lseek(2), SEEK_DATA
// and SEEK_HOLE). The ranges are relative to base and page-aligned. If the file does not support
// that, the whole range counts as data. If f is /proc/PID/mem, the range must be private memory.
func Data(f *os.File, base, size int64) (extent.Set, error) {
	if isProcessMemory(f) {
		return anonymousData(f, base, size)
	}
	var set extent.Set
	end := (size + pageBytes - 1) &^ (pageBytes - 1)
	for off := int64(0); off < size; {
		start, err := unix.Seek(int(f.Fd()), base+off, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			break // no data after off
		}
		if errors.Is(err, unix.EINVAL) {
			return extent.Of(extent.Extent{Off: 0, Len: end}), nil
		}
		if err != nil {
			return extent.Set{}, fmt.Errorf("find data of %s: %w", f.Name(), err)
		}
		start -= base
		if start >= size {
			break
		}
		stop, err := unix.Seek(int(f.Fd()), base+start, unix.SEEK_HOLE)
		if err != nil {
			return extent.Set{}, fmt.Errorf("find holes of %s: %w", f.Name(), err)
		}
		stop -= base
		e := extent.Extent{Off: start, Len: min(stop, size) - start}.RoundOut(pageBytes)
		set.Add(extent.Extent{Off: e.Off, Len: min(e.End(), end) - e.Off})
		off = stop
	}
	return set, nil
}
