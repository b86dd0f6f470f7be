package seed

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kdomanski/iso9660"
)

const sectorBytes = 2048

// The sectors of an image. ECMA-119 reserves the first 16.
const (
	primarySector = 16 + iota
	terminatorSector
	littlePathSector
	bigPathSector
	rootSector
	firstFileSector
)

// imageOf returns an ISO 9660 image with a few files in its root. The library's writer would first put them, and so the
// cluster's keys, into the temporary directory.
func imageOf(files map[string][]byte) ([]byte, error) {
	image := make([]byte, firstFileSector*sectorBytes)
	entries := []*iso9660.DirectoryEntry{rootEntry("\x00"), rootEntry("\x01")} // . and ..
	for _, name := range slices.Sorted(maps.Keys(files)) {
		entries = append(entries, entry(name+";1", len(image)/sectorBytes, len(files[name])))
		image = append(image, files[name]...)
		image = append(image, make([]byte, -len(image)&(sectorBytes-1))...)
	}
	var root []byte
	for _, e := range entries {
		record, err := e.MarshalBinary()
		if err != nil {
			return nil, err
		}
		root = append(root, record...)
	}
	if len(root) > sectorBytes {
		return nil, fmt.Errorf("the names of %d files do not fit into a sector", len(files))
	}
	primary, err := iso9660.PrimaryVolumeDescriptorBody{
		VolumeIdentifier: label, VolumeSpaceSize: int32(len(image) / sectorBytes), VolumeSetSize: 1,
		VolumeSequenceNumber: 1, LogicalBlockSize: sectorBytes, PathTableSize: int32(len(pathTable(binary.BigEndian))),
		TypeLPathTableLoc: littlePathSector, TypeMPathTableLoc: bigPathSector, RootDirectoryEntry: entries[0],
		FileStructureVersion: 1,
	}.MarshalBinary()
	if err != nil {
		return nil, err
	}
	copy(primary, "\x01CD001\x01") // type, standard and version (8.1)
	for sector, content := range map[int][]byte{
		primarySector: primary, terminatorSector: []byte("\xffCD001\x01"), rootSector: root,
		littlePathSector: pathTable(binary.LittleEndian), bigPathSector: pathTable(binary.BigEndian),
	} {
		copy(image[sector*sectorBytes:], content)
	}
	return image, nil
}

func entry(name string, sector, size int) *iso9660.DirectoryEntry {
	return &iso9660.DirectoryEntry{
		Identifier: name, ExtentLocation: int32(sector), ExtentLength: uint32(size), VolumeSequenceNumber: 1,
		RecordingDateTime: iso9660.RecordingTimestamp(time.Unix(0, 0).UTC()),
	}
}

func rootEntry(name string) *iso9660.DirectoryEntry {
	const directory = 1 << 1 // 9.1.6
	e := entry(name, rootSector, sectorBytes)
	e.FileFlags = directory
	return e
}

// pathTable lists the root, which is its own parent (9.4).
func pathTable(order binary.AppendByteOrder) []byte {
	return append(order.AppendUint16(order.AppendUint32([]byte{1, 0}, rootSector), 1), 0, 0)
}
