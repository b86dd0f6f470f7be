package direct

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"slices"
	"time"

	"fermata/experiments/walk/internal/model"
	"fermata/nodeagent/fabric/link"
)

// Package link describes these formats.
const (
	linkVersion = 2
	envelope    = 16 // bytes before the body of a hello or of its reply
	noReply     = link.Status(0)

	frameRecord, markerRecord, ackRecord, holdRecord, signedRecord = 1, 2, 3, 4, 5
)

func encode(h link.Hello) []byte {
	var body []byte
	for _, n := range []uint64{h.Number, h.First, h.Fresh, h.Since} {
		body = binary.LittleEndian.AppendUint64(body, n)
	}
	for _, name := range []string{h.From, h.To, h.Incarnation, h.Cluster} {
		body = append(binary.LittleEndian.AppendUint16(body, uint16(len(name))), name...)
	}
	return slices.Concat([]byte("FERMLNK1"), []byte{linkVersion, 0, 0, 0, byte(len(body)), 0, 0, 0}, body)
}

func record(kind, length, sequence, epoch byte) []byte {
	return append([]byte{0: linkVersion, 1: kind, 4: length, 8: sequence, 16: epoch, 31: 0}, make([]byte, length)...)
}

func withByte(b []byte, at int, value byte) []byte {
	return slices.Replace(slices.Clone(b), at, at+1, value)
}

// linkWrongly is a peer that is behind, ahead or broken. The data plane must turn it away or hang up, and live on.
func (s *session) linkWrongly() {
	right := link.Hello{
		First: 1, Fresh: 1, Since: since, From: s.Peer.Name, To: s.Node.Name, Incarnation: "walk", Cluster: s.Cluster,
	}
	hello := func(change func(*link.Hello)) []byte {
		h := right
		change(&h)
		return encode(h)
	}
	s.link(link.Stale, hello(func(h *link.Hello) { h.Since-- }))
	s.link(link.Later, hello(func(h *link.Hello) { h.Since++ }))
	s.link(link.Refused, hello(func(h *link.Hello) { h.To = "nobody" }))
	if !s.PlainFabric {
		s.link(link.Refused, hello(func(h *link.Hello) { h.From = "nobody" }))
	}
	for _, at := range []int{0, 8, 12, 15, envelope + 9, envelope + 33} { // magic, version, length, first, a name's length
		s.link(noReply, withByte(encode(right), at, 9))
	}
	marker := record(markerRecord, 0, 1, 1)
	ignored := slices.Concat(marker, record(frameRecord, 60, 2, 1), record(frameRecord, 60, 3, since))
	for _, wrong := range [][]byte{
		withByte(marker, 0, 9), withByte(marker, 1, 9), withByte(marker, 2, 9), // version, type, reserved bytes
		record(frameRecord, 1, 1, since), record(signedRecord, 1, 1, since), record(markerRecord, 1, 1, since),
		record(holdRecord, 1, 0, 0), record(holdRecord, 0, 0, 0), record(ackRecord, 0, 1, 0),
		record(signedRecord, 60, 9, since), append(ignored, record(frameRecord, 60, 9, since)...), // after a gap
	} {
		right.Number++
		s.link(link.Welcome, append(encode(right), wrong...))
	}
}

func (s *session) link(want link.Status, sent []byte) {
	conn, err := s.Node.DialFabric(s.ctx, s.Peer, s.PlainFabric)
	if err != nil {
		s.find(model.Crash.Found("the data plane of %s takes no links: %v", s.Node.Name, err))
		return
	}
	defer conn.Close()
	s.find(errors.Join(conn.SetDeadline(time.Now().Add(s.Patience/6)), errorOf(conn.Write(sent))))
	reply := make([]byte, envelope+1)
	if _, err = io.ReadFull(conn, reply); err == nil && want == link.Welcome {
		_, err = io.Copy(io.Discard, conn)
	}
	if got := link.Status(reply[envelope]); got != want || errors.Is(err, os.ErrDeadlineExceeded) {
		s.find(model.WrongFrames.Found("%s answers %x with %s and then %v, want %s", s.Node.Name, sent, got, err, want))
	}
}
