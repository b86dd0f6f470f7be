package main

import (
	"encoding/binary"
	"hash/crc32"
)

type kind uint8

const (
	garbled  kind = iota // its checksum is wrong; from the standby also: such a message has arrived there
	snapshot             // begins a generation at a number
	record
	ack // the standby wants this number next
	gap // the same, and it has seen a later one
)

type message struct {
	Kind                      kind
	Generation, Number, Value uint64
}

// valueOf returns what the record with a number must hold.
func valueOf(number uint64) uint64 { return (number + 1) * 0x9e3779b97f4a7c15 }

func (m message) marshal() []byte {
	data, _ := binary.Append(nil, binary.BigEndian, m) // its size is fixed
	return binary.BigEndian.AppendUint32(data, crc32.ChecksumIEEE(data))
}

func unmarshal(data []byte) (m message) {
	n, err := binary.Decode(data, binary.BigEndian, &m)
	if err != nil || len(data) != n+crc32.Size || binary.BigEndian.Uint32(data[n:]) != crc32.ChecksumIEEE(data[:n]) {
		return message{Kind: garbled}
	}
	return m
}
