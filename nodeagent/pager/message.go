package pager

import (
	"encoding/binary"
	"io"
	"net"
	"time"
)

// message is what the ends of a link send each other: a kind in the low bits of a page's address.
type message uint64

const (
	// From the Server. The first message is accepted or refused.
	accepted   message = 1 // the Server passes write faults on from now on
	refused    message = 2 // nothing is missing, and the memory is not registered any more
	writeFault message = 3 // a thread waits to write to this page
	handedOver message = 4 // nothing is missing, and the Link reads all faults itself from now on

	// From the Link. The first message is track. A connection without it only says that the Target exists.
	track message = 5
	want  message = 6 // load this page as if the guest waited for it

	kindMask = pageBytes - 1

	// sendBudget bounds the sending of a message. A socket holds hundreds, so its reader hangs by then.
	sendBudget = 2 * time.Second
)

func (m message) kind() message { return m & kindMask }
func (m message) addr() uint64  { return uint64(m &^ kindMask) }

// at returns a message of this kind about the page with an address.
func (m message) at(addr uint64) message { return m | message(addr)&^kindMask }

func (m message) send(conn net.Conn) error {
	if err := conn.SetWriteDeadline(time.Now().Add(sendBudget)); err != nil {
		return err
	}
	_, err := conn.Write(binary.LittleEndian.AppendUint64(nil, uint64(m)))
	return err
}

func receive(r io.Reader) (message, error) {
	var b [8]byte
	_, err := io.ReadFull(r, b[:])
	return message(binary.LittleEndian.Uint64(b[:])), err
}
