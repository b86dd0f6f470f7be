package nbd

import (
	"encoding/binary"
	"fmt"
	"io"
)

const (
	optionExportName      = 1
	optionAbort           = 2
	optionList            = 3
	optionInfo            = 6
	optionListMetaContext = 9

	answerServer      = 2
	answerUnsupported = answerIsError | 1
	answerInvalid     = answerIsError | 3
	answerUnknown     = answerIsError | 6

	infoBlockSize = 3

	transmissionFlagsValid     = 1 << 0
	transmissionFlagsReadOnly  = 1 << 1
	transmissionFlagsTrim      = 1 << 5
	transmissionFlagsDF        = 1 << 7
	transmissionFlagsMultiConn = 1 << 8

	// allocationContext is the only metadata context of the server, and allocationID its number.
	allocationContext = "base:allocation"
	allocationID      = 1

	// maxOption limits the memory for one option, bytes. A name in it has at most 4096.
	maxOption = 64 << 10
)

// negotiate is the server's side of the handshake. It returns nil when the client has selected an
// export, and io.EOF if the client has left.
func (c *session) negotiate() error {
	be := binary.BigEndian
	hello := be.AppendUint64(be.AppendUint64(nil, magicServer), magicOption)
	if _, err := c.conn.Write(be.AppendUint16(hello, flagFixedNewstyle|flagNoZeroes)); err != nil {
		return err
	}
	var head [16]byte
	if _, err := io.ReadFull(c.in, head[:4]); err != nil {
		return err
	}
	flags := be.Uint32(head[:])
	if flags&^(flagNoZeroes|flagFixedNewstyle) != 0 {
		return fmt.Errorf("NBD client has the unknown flags %#x", flags)
	}
	for c.export == nil {
		if _, err := io.ReadFull(c.in, head[:]); err != nil {
			return err
		}
		option, size := be.Uint32(head[8:]), be.Uint32(head[12:])
		if be.Uint64(head[:]) != magicOption || size > maxOption {
			return fmt.Errorf("NBD client sent the invalid option %x", head)
		}
		data := make([]byte, size)
		if _, err := io.ReadFull(c.in, data); err != nil {
			return err
		}
		if option == optionExportName {
			return c.selectByName(string(data), flags&flagNoZeroes == 0)
		}
		a := answers{option: option}
		a.add(c.answer(&a, data), nil)
		if _, err := c.conn.Write(a.encoded); err != nil {
			return err
		}
		if option == optionAbort {
			return io.EOF
		}
	}
	return nil
}

// answers collects the answers to one option.
type answers struct {
	option  uint32
	encoded []byte
}

func (a *answers) add(kind uint32, data []byte) {
	be := binary.BigEndian
	a.encoded = be.AppendUint32(be.AppendUint32(be.AppendUint64(a.encoded, magicAnswer), a.option), kind)
	a.encoded = appendString(a.encoded, string(data))
}

// answer carries out an option. It adds all answers but the last one, whose kind it returns.
func (c *session) answer(a *answers, data []byte) (last uint32) {
	switch a.option {
	case optionAbort:
	case optionList:
		if len(data) > 0 {
			return answerInvalid
		}
		for _, e := range c.server.Exports {
			a.add(answerServer, appendString(nil, e.Name))
		}
	case optionStructuredReply:
		if len(data) > 0 {
			return answerInvalid
		}
		c.structured = true
	case optionInfo, optionGo:
		return c.answerInfo(a, data)
	case optionListMetaContext, optionSetMetaContext:
		return c.answerContexts(a, data)
	default:
		return answerUnsupported
	}
	return answerAck
}

// answerInfo describes an export, and selects it for optionGo.
func (c *session) answerInfo(a *answers, data []byte) (last uint32) {
	be := binary.BigEndian
	name, requests, ok := cutString(data)
	if !ok || len(requests) < 2 || len(requests) != 2+2*int(be.Uint16(requests)) {
		return answerInvalid
	}
	e := c.server.find(name)
	if e == nil {
		return answerUnknown
	}
	a.add(answerInfo, c.appendExport(be.AppendUint16(nil, infoExport), e))
	sizes := be.AppendUint16(nil, infoBlockSize)
	for _, size := range []uint32{1, 4096, maxPayload} { // smallest, preferred, largest
		sizes = be.AppendUint32(sizes, size)
	}
	a.add(answerInfo, sizes)
	if a.option == optionGo {
		c.export = e
	}
	return answerAck
}

// answerContexts lists or selects metadata contexts.
func (c *session) answerContexts(a *answers, data []byte) (last uint32) {
	be := binary.BigEndian
	listing := a.option == optionListMetaContext
	if !listing {
		c.mapped = nil
	}
	name, data, ok := cutString(data)
	if !ok || len(data) < 4 || !listing && !c.structured {
		return answerInvalid
	}
	queries, data := be.Uint32(data), data[4:]
	matches := listing && queries == 0
	for range queries {
		var query string
		if query, data, ok = cutString(data); !ok {
			return answerInvalid
		}
		matches = matches || query == allocationContext || listing && query == "base:"
	}
	e := c.server.find(name)
	switch {
	case len(data) > 0:
		return answerInvalid
	case e == nil:
		return answerUnknown
	case matches && listing:
		a.add(answerMetaContext, append(be.AppendUint32(nil, 0), allocationContext...))
	case matches:
		c.mapped = e
		a.add(answerMetaContext, append(be.AppendUint32(nil, allocationID), allocationContext...))
	}
	return answerAck
}

// selectByName ends the handshake in the way of older clients, which has no answer for errors.
func (c *session) selectByName(name string, padded bool) error {
	if c.export = c.server.find(name); c.export == nil {
		return fmt.Errorf("NBD client asked for the unknown export %.80q", name)
	}
	out := c.appendExport(nil, c.export)
	if padded {
		out = append(out, make([]byte, 124)...)
	}
	_, err := c.conn.Write(out)
	return err
}

// appendExport appends the size and the transmission flags of an export to b.
func (c *session) appendExport(b []byte, e *Export) []byte {
	flags := uint16(transmissionFlagsValid | transmissionFlagsFlush)
	if e.Writer == nil {
		flags |= transmissionFlagsReadOnly | transmissionFlagsMultiConn
	} else {
		flags |= transmissionFlagsTrim
	}
	if c.structured {
		flags |= transmissionFlagsDF
	}
	return binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint64(b, uint64(e.Size)), flags)
}

// cutString is the inverse of appendString.
func cutString(b []byte) (s string, rest []byte, ok bool) {
	if len(b) < 4 || int64(binary.BigEndian.Uint32(b)) > int64(len(b)-4) {
		return "", nil, false
	}
	end := 4 + int(binary.BigEndian.Uint32(b))
	return string(b[4:end]), b[end:], true
}
