package witness

import (
	"encoding/binary"
	"errors"
	"os"
	"reflect"

	"golang.org/x/sys/unix"
)

// PageBytes is the size of a page.
const PageBytes = 4096

// filler is each byte of a page. It has bits of both values.
const filler = 0x55

// Bit is a bit of the guest's memory.
type Bit struct {
	Address uint64 // physical
	Number  int    // 0 is the least significant
}

// page is locked memory whose content and physical address are known.
type page struct {
	bytes   []byte
	address uint64
}

func newPage() (p page, err error) {
	p.bytes, err = unix.Mmap(-1, 0, PageBytes, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_LOCKED)
	if err != nil {
		return p, err
	}
	for i := range p.bytes {
		p.bytes[i] = filler
	}
	table, err := os.Open("/proc/self/pagemap")
	if err != nil {
		return p, err
	}
	const frameBits = 1<<55 - 1 // Documentation/admin-guide/mm/pagemap.rst
	var entry [8]byte
	_, err = table.ReadAt(entry[:], int64(reflect.ValueOf(p.bytes).Pointer()/PageBytes)*int64(len(entry)))
	p.address = binary.LittleEndian.Uint64(entry[:]) & frameBits * PageBytes
	return p, errors.Join(err, table.Close())
}

func (p page) flipped() (bits []Bit) {
	for i, b := range p.bytes {
		for n := 0; b != filler && n < 8; n++ {
			if (b^filler)>>n&1 == 1 {
				bits = append(bits, Bit{p.address + uint64(i), n})
			}
		}
	}
	return bits
}
