package devstate

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"reflect"
	"testing"

	"fermata/vmm"
)

// sampleState returns a state with everything that a record can contain.
func sampleState() deviceState {
	return deviceState{
		method: methodXen, stream: []byte("a device stream"),
		blocks: []blockBytes{{"pc.bios", bytes.Repeat([]byte{0x5a}, 2*pageSize)}, {"pc.rom", make([]byte, pageSize)}},
	}
}

func TestRecord_EveryBitCounts(t *testing.T) {
	record := sampleState().encode(nil)
	s, err := decodeRecord(record)
	if err != nil || !reflect.DeepEqual(s, sampleState()) {
		t.Fatalf("decoded %+v, %v, want the encoded state", s, err)
	}
	for i := range len(record) * 8 {
		record[i/8] ^= 1 << (i % 8)
		if _, err := decodeRecord(record); !errors.Is(err, vmm.ErrCorrupt) {
			t.Fatalf("bit %d flipped: %v, want ErrCorrupt", i, err)
		}
		record[i/8] ^= 1 << (i % 8)
	}
	for n := range len(record) {
		if _, err := decodeRecord(record[:n]); !errors.Is(err, vmm.ErrCorrupt) {
			t.Fatalf("truncated to %d bytes: %v, want ErrCorrupt", n, err)
		}
	}
	if _, err := decodeRecord(append(record, 0)); !errors.Is(err, vmm.ErrCorrupt) {
		t.Fatalf("one byte appended: %v, want ErrCorrupt", err)
	}
	if _, err := decodeRecord(deviceState{method: 7}.encode(nil)); !errors.Is(err, vmm.ErrCorrupt) {
		t.Fatalf("unknown method 7: %v, want ErrCorrupt", err)
	}
}

// TestRecord_Version1 checks that states of earlier versions remain readable.
func TestRecord_Version1(t *testing.T) {
	s, err := decodeRecord(encodeVersion1(methodMigrate, []byte("stream")))
	if err != nil || s.method != methodMigrate || string(s.stream) != "stream" || s.blocks != nil {
		t.Fatalf("decoded %+v, %v, want the encoded stream and no blocks", s, err)
	}
}

// encodeVersion1 encodes a stream as a record of version 1.
func encodeVersion1(method recordMethod, stream []byte) []byte {
	b := []byte(recordMagic)
	b = binary.LittleEndian.AppendUint32(b, recordVersion1)
	b = binary.LittleEndian.AppendUint32(b, uint32(method))
	b = binary.LittleEndian.AppendUint64(b, uint64(len(stream)))
	b = append(b, stream...)
	sum := sha256.Sum256(b)
	return append(b, sum[:]...)
}

// FuzzDecodeRecord checks that decodeRecord returns ErrCorrupt for every input
// that encode cannot have produced.
func FuzzDecodeRecord(f *testing.F) {
	f.Add([]byte(recordMagic))
	f.Add(deviceState{method: methodXen}.encode(nil))
	f.Add(sampleState().encode(nil))
	f.Add(encodeVersion1(methodMigrate, []byte("stream")))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := decodeRecord(b)
		if err != nil {
			if !errors.Is(err, vmm.ErrCorrupt) {
				t.Fatalf("error %v, want ErrCorrupt", err)
			}
			return
		}
		if !bytes.Equal(s.encode(nil), b) && !bytes.Equal(encodeVersion1(s.method, s.stream), b) {
			t.Fatal("decodeRecord accepted a record that encodes differently")
		}
	})
}

const mib = 1 << 20

func TestMaxStateBytes(t *testing.T) {
	for memory, want := range map[uint64]uint64{16 * mib: 2 * mib, 512 * mib: 64 * mib, 1 << 40: maxStream} {
		if got := maxStateBytes(memory); got != want {
			t.Errorf("limit for %d bytes of memory is %d, want %d", memory, got, want)
		}
	}
}

func TestMachine_CheckSize(t *testing.T) {
	m := Machine{RAMBytes: 64 * mib}
	for size, want := range map[int64]error{0: vmm.ErrStateSize, 1: nil, 8 * mib: nil, 8*mib + 1: vmm.ErrStateSize, 64 * mib: vmm.ErrStateSize} {
		if err := m.checkSize(size); !errors.Is(err, want) {
			t.Errorf("%d bytes of state: %v, want %v", size, err, want)
		}
	}
}
