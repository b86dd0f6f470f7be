package nbd

import (
	"encoding/binary"
	"fmt"
	"io"
)

const (
	magicServer = 0x4e42444d41474943 // NBDMAGIC
	magicOption = 0x49484156454f5054 // IHAVEOPT
	magicAnswer = 0x0003e889045565a9

	flagFixedNewstyle = 1 << 0
	flagNoZeroes      = 1 << 1

	optionGo               = 7
	optionStructuredReply  = 8
	optionSetMetaContext   = 10
	answerAck              = 1
	answerInfo             = 3
	answerMetaContext      = 4
	answerIsError          = 1 << 31
	infoExport             = 0
	transmissionFlagsFlush = 1 << 2
)

// maxAnswer limits the memory for one answer, bytes. QEMU describes at most 2^17 extents in one
// (NBD_MAX_BLOCK_STATUS_EXTENTS in nbd/server.c).
const maxAnswer = 4 + 8<<17

// greet completes the handshake. The server must support structured replies, which QEMU does since
// version 2.11.
func (c *Client) greet(export, metadata string) error {
	var hello [18]byte
	if _, err := io.ReadFull(c.in, hello[:]); err != nil {
		return err
	}
	be := binary.BigEndian
	if be.Uint64(hello[:]) != magicServer || be.Uint64(hello[8:]) != magicOption {
		return fmt.Errorf("%w: unknown greeting %x", ErrProtocol, hello)
	}
	flags := be.Uint16(hello[16:])
	if flags&flagFixedNewstyle == 0 {
		return fmt.Errorf("%w: it does not support the fixed newstyle handshake", ErrProtocol)
	}
	if _, err := c.conn.Write(be.AppendUint32(nil, flagFixedNewstyle|uint32(flags)&flagNoZeroes)); err != nil {
		return err
	}
	if err := c.option(optionStructuredReply, nil, nil); err != nil {
		return err
	}
	if metadata != "" {
		if err := c.chooseContext(export, metadata); err != nil {
			return err
		}
	}
	return c.choose(export)
}

// chooseContext selects the metadata context for Where.
func (c *Client) chooseContext(export, metadata string) error {
	data := appendString(nil, export)
	data = binary.BigEndian.AppendUint32(data, 1) // number of contexts
	data = appendString(data, metadata)
	found := false
	err := c.option(optionSetMetaContext, data, func(kind uint32, data []byte) error {
		if kind == answerMetaContext && len(data) > 4 && string(data[4:]) == metadata {
			c.context, found = binary.BigEndian.Uint32(data), true
		}
		return nil
	})
	if err == nil && !found {
		return fmt.Errorf("%w: it does not know the metadata context %s", ErrProtocol, metadata)
	}
	return err
}

// choose selects the export and ends the handshake.
func (c *Client) choose(export string) error {
	be := binary.BigEndian
	flushes := false
	data := be.AppendUint16(appendString(nil, export), 0) // no information requests
	err := c.option(optionGo, data, func(kind uint32, data []byte) error {
		if kind != answerInfo || len(data) != 12 || be.Uint16(data) != infoExport {
			return nil
		}
		flushes = be.Uint16(data[10:])&transmissionFlagsFlush != 0
		if be.Uint16(data[10:])&transmissionFlagsDF != 0 {
			c.readFlags = flagDF
		}
		return c.setSize(be.Uint64(data[2:]))
	})
	if err == nil && !flushes {
		return fmt.Errorf("%w: it does not support flushes", ErrProtocol)
	}
	return err
}

func appendString(b []byte, s string) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(s))), s...)
}

// option sends an option and passes the server's answers to each, until the last one. each may be
// nil if there are no others.
func (c *Client) option(option uint32, data []byte, each func(kind uint32, data []byte) error) error {
	be := binary.BigEndian
	out := be.AppendUint64(nil, magicOption)
	out = be.AppendUint32(out, option)
	out = append(be.AppendUint32(out, uint32(len(data))), data...)
	if _, err := c.conn.Write(out); err != nil {
		return err
	}
	for {
		var head [20]byte
		if _, err := io.ReadFull(c.in, head[:]); err != nil {
			return err
		}
		kind, size := be.Uint32(head[12:]), be.Uint32(head[16:])
		if be.Uint64(head[:]) != magicAnswer || be.Uint32(head[8:]) != option || size > maxAnswer {
			return fmt.Errorf("%w: unknown answer %x", ErrProtocol, head)
		}
		data := make([]byte, size)
		if _, err := io.ReadFull(c.in, data); err != nil {
			return err
		}
		switch {
		case kind == answerAck:
			return nil
		case kind&answerIsError != 0:
			return fmt.Errorf("%w: it refused option %d with error %#x: %s", ErrProtocol, option, kind, data)
		case each == nil:
			return fmt.Errorf("%w: unknown answer %d to option %d", ErrProtocol, kind, option)
		}
		if err := each(kind, data); err != nil {
			return err
		}
	}
}
