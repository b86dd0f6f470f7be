package pager

import (
	"bytes"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/vmm/descriptor"
)

// zeroStep is how many zeros a fault creates, unless a page is larger. More would save faults, but take memory that
// the guest may never use.
const zeroStep = 64 << 10

// zeros is never written, so it takes no memory. It is as large as the largest page.
var zeros [2 << 20]byte

// fillZeros answers the fault of a page that is missing although its unit has arrived.
func (m *memory) fillZeros(p place, addr uint64) error {
	b := m.blocks[p.block]
	step := max(zeroStep, b.PageBytes)
	part := extent.Extent{Off: int64(addr-b.addr) / step * step, Len: step}.Intersect(b.unit(p.unit))
	var err error
	if b.Base == "" {
		err = m.fd.Fill(b.addresses(part).Addr, zeros[:part.Len], int(b.PageBytes))
	} else { // in a private mapping, Fill would cover pages of the file that QEMU has not mapped yet
		err = allocate(b.Base, part)
	}
	if err != nil {
		return err
	}
	return m.fd.Wake(b.addresses(part))
}

// allocate creates the missing pages in a part of a file.
func allocate(path string, part extent.Extent) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	err = descriptor.With(f, func(fd int) error {
		for {
			if err := unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, part.Off, part.Len); !errors.Is(err, unix.EINTR) {
				return os.NewSyscallError("fallocate", err)
			}
		}
	})
	return errors.Join(err, f.Close())
}

// eachData calls f with each series of pages in data that are not all zeros, and with its offset.
func eachData(data []byte, page int, f func(off int, pages []byte) error) error {
	isZero := func(off int) bool { return bytes.Equal(data[off:off+page], zeros[:page]) }
	for off := 0; off < len(data); off += page {
		first := off
		for off < len(data) && !isZero(off) {
			off += page
		}
		if off == first {
			continue
		}
		if err := f(first, data[first:off]); err != nil {
			return err
		}
	}
	return nil
}
