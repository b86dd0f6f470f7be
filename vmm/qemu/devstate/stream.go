package devstate

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"fermata/vmm"
)

// The format of a device stream (QEMU's migration/savevm.c, migration/ram.c): after magic
// and version come sections. Each begins with one byte for its kind, followed by
//
//	configuration  length of the machine type's name u32, name
//	start, full    number u32, length of the device's name u8, name, instance u32, version u32, content, footer
//
// A byte 0 ends the stream. A footer repeats the section's number. Numbers are big endian.
const (
	streamHead           = 8
	sectionEnd           = 0x00
	sectionStart         = 0x01
	sectionFull          = 0x04
	sectionConfiguration = 0x07
	sectionFooter        = 0x7e

	// Flags in the content of a section "ram", each added to an address or a size.
	ramVersion    = 4
	ramZero       = 0x02 // a page filled with one byte value
	ramBlocks     = 0x04 // the list of blocks, with their total size
	ramPage       = 0x08
	ramEnd        = 0x10
	ramSameBlock  = 0x20 // the page is in the same block as the previous one
	footerAndEnd  = 6
	ramSectionNum = 0x7f000000 // no device has this number: QEMU counts from 0
)

// withConfiguration adds the configuration section to a stream that lacks it.
// xen-save-devices-state does not write one, but a machine expects it unless it was
// started with send-configuration=off. That option is no alternative: newer QEMUs
// abort when they migrate with it (seen with 10.0: qemu_savevm_state_header opens its
// JSON object only for that section).
func withConfiguration(stream []byte, machine string) []byte {
	if len(stream) <= streamHead || stream[streamHead] == sectionConfiguration {
		return stream
	}
	out := slices.Clone(stream[:streamHead])
	out = append(out, sectionConfiguration)
	out = binary.BigEndian.AppendUint32(out, uint32(len(machine)))
	out = append(out, machine...)
	return append(out, stream[streamHead:]...)
}

// withBlocks inserts memory blocks before the devices, as a migration does. QEMU then
// writes them by name, whether or not the guest currently sees them. The list need not
// contain all of the machine's blocks (parse_ramblocks does not check).
func withBlocks(stream []byte, blocks []blockBytes) ([]byte, error) {
	if len(blocks) == 0 {
		return stream, nil
	}
	if len(stream) < streamHead+footerAndEnd {
		return nil, fmt.Errorf("%w: stream of %d bytes is too short", vmm.ErrCorrupt, len(stream))
	}
	at := streamHead
	if stream[at] == sectionConfiguration {
		at += 5 + int(binary.BigEndian.Uint32(stream[at+1:]))
		if at < 0 || at > len(stream) {
			return nil, fmt.Errorf("%w: configuration section is truncated", vmm.ErrCorrupt)
		}
	}
	// Either all sections have a footer or none has (send-section-footer).
	footer := stream[len(stream)-footerAndEnd] == sectionFooter
	room := len(stream) + pageSize
	for _, b := range blocks {
		room += len(b.data) + len(b.data)/pageSize*8 + 2*len(b.name)
	}
	out := appendBlocks(append(make([]byte, 0, room), stream[:at]...), blocks, footer)
	return append(out, stream[at:]...), nil
}

func appendBlocks(out []byte, blocks []blockBytes, footer bool) []byte {
	be := binary.BigEndian
	out = append(out, sectionStart)
	out = be.AppendUint32(out, ramSectionNum)
	out = appendName(out, "ram")
	out = be.AppendUint32(out, 0) // instance
	out = be.AppendUint32(out, ramVersion)
	var total uint64
	for _, b := range blocks {
		total += uint64(len(b.data))
	}
	out = be.AppendUint64(out, total|ramBlocks)
	for _, b := range blocks {
		out = appendName(out, b.name)
		out = be.AppendUint64(out, uint64(len(b.data)))
	}
	var zeros [pageSize]byte
	for _, b := range blocks {
		same := uint64(0)
		for off := 0; off < len(b.data); off += pageSize {
			page := b.data[off:][:pageSize]
			kind := uint64(ramPage)
			if bytes.Equal(page, zeros[:]) {
				kind, page = ramZero, zeros[:1]
			}
			out = be.AppendUint64(out, uint64(off)|kind|same)
			if same == 0 {
				out = appendName(out, b.name)
			}
			out = append(out, page...)
			same = ramSameBlock
		}
	}
	out = be.AppendUint64(out, ramEnd)
	if footer {
		out = append(out, sectionFooter)
		out = be.AppendUint32(out, ramSectionNum)
	}
	return out
}

func appendName(out []byte, name string) []byte { return append(append(out, byte(len(name))), name...) }
