package main

import "encoding/binary"

// message asks a member to store a value unless it has a larger one, or answers with the value that it has then.
type message struct {
	from   int
	answer bool
	round  uint64
	value  uint64
}

const messageBytes = 18

func (m message) marshal() []byte {
	b := []byte{byte(m.from), 0}
	if m.answer {
		b[1] = 1
	}
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, m.round), m.value)
}

func unmarshal(b []byte) (m message, valid bool) {
	if len(b) != messageBytes || b[0] >= members {
		return m, false
	}
	round, value := binary.BigEndian.Uint64(b[2:]), binary.BigEndian.Uint64(b[10:])
	return message{from: int(b[0]), answer: b[1] == 1, round: round, value: value}, true
}
