package qcow2

import (
	"bytes"
	"encoding/binary"
	"testing"
)

// FuzzReader looks for panics. The tests of package diskfile compare a Reader with QEMU.
func FuzzReader(f *testing.F) {
	be := binary.BigEndian
	seed := make([]byte, 4*512) // header, L1 table, L2 table, data
	copy(seed, Empty(4096).header())
	be.PutUint32(seed[20:], 9)
	be.PutUint64(seed[40:], 512)
	be.PutUint64(seed[512:], 1024)
	for i, entry := range []uint64{1536, zeroFlag, 0, compressedFlag | 1536} {
		be.PutUint64(seed[1024+8*i:], entry)
	}
	if _, err := NewReader(bytes.NewReader(seed), nil); err != nil {
		f.Fatal(err)
	}
	f.Add(seed, int64(100))
	f.Fuzz(func(t *testing.T, file []byte, off int64) {
		r, err := NewReader(bytes.NewReader(file), bytes.NewReader(file))
		if err != nil {
			return
		}
		if n, err := r.ReadAt(make([]byte, 3000), off); err == nil && n != 3000 {
			t.Errorf("read %d of 3000 bytes without an error", n)
		}
		if data, zeros, _ := r.Map(t.Context()); data.Bytes()+zeros.Bytes() > r.Size() {
			t.Errorf("%v and %v are more than the disk's %d bytes", data, zeros, r.Size())
		}
	})
}
