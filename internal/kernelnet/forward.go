package kernelnet

import (
	"encoding/binary"

	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"
)

// sendProgram forwards what a guest sends. side is the index of its card's side tap.
func sendProgram(m maps, card MAC, slot uint32, side int32) *program {
	const route = asm.R7
	p := newProgram()
	p.addresses()
	p.number(stackSource, asm.Half)
	p.do(asm.JNE.Imm(asm.R0, int32(binary.BigEndian.Uint16(card[:])), "side"))
	p.number(stackSource+2, asm.Word)
	p.do(asm.JNE.Imm32(asm.R0, int32(binary.BigEndian.Uint32(card[2:])), "side"))
	p.lookUp(m.routes, stackDestination, "side")
	p.do(asm.Mov.Reg(route, asm.R0),
		asm.LoadMem(asm.R0, route, routeSlot, asm.Word), asm.JEq.Imm(asm.R0, int32(slot), "side"),
		asm.StoreImm(asm.RFP, stackScratch, int64(slot), asm.Word))
	p.lookUp(m.slots, stackScratch, "drop")
	p.count(asm.R0, cardSent, 1)
	p.copyForTrace(card, side)
	p.do(asm.LoadMem(asm.R0, route, routeHold, asm.Word), asm.JEq.Imm(asm.R0, 0, "peer"))
	p.gate(m, route)
	p.redirect()

	p.at("peer").countSegments()
	p.slotOf(m, route)
	p.add(asm.R0, peerSent, asm.R9)
	p.do(asm.LoadMem(asm.R1, route, routeDevice, asm.Word))
	p.redirect()

	p.at("side").do(asm.Mov.Imm(asm.R1, side))
	p.redirect()
	p.at("drop").end(verdictDrop)
	return p
}

// receiveProgram forwards what peers send.
func receiveProgram(m maps) *program {
	const peer, route = asm.R7, asm.R8
	p := newProgram()
	p.addresses()
	p.lookUp(m.routes, stackSource, "drop")
	p.do(asm.LoadMem(asm.R1, asm.R0, routePeer, asm.Word), asm.JEq.Imm(asm.R1, 0, "drop"),
		asm.LoadMem(asm.R2, packet, skbPriority, asm.Word), asm.JNE.Reg(asm.R1, asm.R2, "drop")) // the guard's stamp
	p.slotOf(m, asm.R0)
	p.do(asm.Mov.Reg(peer, asm.R0))
	p.countSegments()
	p.lookUp(m.routes, stackDestination, "gone")
	p.do(asm.Mov.Reg(route, asm.R0), asm.LoadMem(asm.R0, route, routeHold, asm.Word), asm.JEq.Imm(asm.R0, 0, "gone"))
	p.gate(m, route)
	p.add(peer, peerReceived, asm.R9) // after the gate has counted, so a cut never finds a packet in neither count
	p.redirect()

	p.at("gone").add(peer, peerReceived, asm.R9)
	p.at("drop").end(verdictDrop)
	return p
}

// addresses copies both addresses of the frame to the stack.
func (p *program) addresses() {
	p.do(asm.Mov.Imm(asm.R2, 0))
	p.copyOut(stackDestination, 12, "drop")
}

// slotOf points R0 to the slot of a route.
func (p *program) slotOf(m maps, route asm.Register) {
	p.do(asm.LoadMem(asm.R1, route, routeSlot, asm.Word), asm.StoreMem(asm.RFP, stackScratch, asm.R1, asm.Word))
	p.lookUp(m.slots, stackScratch, "drop")
}

// gate puts the device into R1 that gets a packet for a card of this node.
func (p *program) gate(m maps, route asm.Register) {
	p.slotOf(m, route)
	p.do(asm.LoadMem(asm.R1, asm.R0, cardGate, asm.DWord), asm.JEq.Imm(asm.R1, 0, "open"))
	p.count(asm.R0, cardGate, gatePacket)
	p.do(asm.LoadMem(asm.R1, route, routeHold, asm.Word), asm.Ja.Label("gated"))
	p.at("open").count(asm.R0, cardDelivered, 1)
	p.do(asm.LoadMem(asm.R1, route, routeDevice, asm.Word))
	p.at("gated")
}

// copyMark marks a copy for a trace. It is the group bit of the source address, which no valid frame has.
const copyMark = 1

// copyForTrace sends a copy to the side tap if the slot at R0 asks for it. Copies leave half of that tap to the frames
// that need it.
func (p *program) copyForTrace(card MAC, side int32) {
	beginSourceWith := func(first byte) {
		p.point(asm.R3, stackScratch)
		p.do(asm.StoreImm(asm.RFP, stackScratch, int64(first), asm.Byte), asm.Mov.Reg(asm.R1, packet),
			asm.Mov.Imm(asm.R2, int32(len(card))), asm.Mov.Imm(asm.R4, 1), asm.Mov.Imm(asm.R5, 0),
			asm.FnSkbStoreBytes.Call(), asm.JNE.Imm(asm.R0, 0, "drop"))
	}
	p.do(asm.LoadMem(asm.R1, asm.R0, cardTraced, asm.DWord), asm.JEq.Imm(asm.R1, 0, "copied"),
		asm.LoadMem(asm.R1, asm.R0, cardCopies, asm.DWord), asm.JSLT.Imm(asm.R1, Depth/2, "copy"))
	p.count(asm.R0, cardUncopied, 1)
	p.do(asm.Ja.Label("copied"))
	p.at("copy").count(asm.R0, cardCopies, 1)
	beginSourceWith(card[0] | copyMark)
	p.do(asm.Mov.Reg(asm.R1, packet), asm.Mov.Imm(asm.R2, side), asm.Mov.Imm(asm.R3, 0), asm.FnCloneRedirect.Call())
	beginSourceWith(card[0])
	p.at("copied")
}

// countSegments puts the number of frames that the packet is on a wire into R9, and overwrites R8. The kernel's own
// number will do only for a packet that it has merged: one from a guest has none.
func (p *program) countSegments() {
	const offset, protocol, frames = asm.R8, asm.R9, asm.R9
	p.do(asm.Mov.Imm(frames, 1), asm.LoadMem(asm.R0, packet, skbSegmentSize, asm.Word), asm.JEq.Imm(asm.R0, 0, "counted"),
		asm.Mov.Imm(offset, ethernetHeader))
	for range 3 { // VLAN tags
		p.read(-2, asm.Half, "other")
		p.do(asm.JEq.Imm(asm.R0, unix.ETH_P_IP, "ipv4"), asm.JEq.Imm(asm.R0, unix.ETH_P_IPV6, "ipv6"),
			asm.Add.Imm(offset, 4))
	}
	p.do(asm.Ja.Label("other"))

	p.at("ipv4").read(9, asm.Byte, "other")
	p.do(asm.JNE.Imm(asm.R0, unix.IPPROTO_TCP, "other"))
	p.read(0, asm.Byte, "other")
	p.do(asm.And.Imm(asm.R0, 15), asm.LSh.Imm(asm.R0, 2), asm.Add.Reg(offset, asm.R0), asm.Ja.Label("tcp"))

	p.at("ipv6").read(6, asm.Byte, "other")
	p.do(asm.Mov.Reg(protocol, asm.R0), asm.Add.Imm(offset, ipv6Header))
	for _, header := range []string{"first", "second", "third", "fourth"} { // extension headers (RFC 8200, 4.1)
		p.do(asm.JEq.Imm(protocol, unix.IPPROTO_TCP, "tcp"), asm.JEq.Imm(protocol, unix.IPPROTO_HOPOPTS, header),
			asm.JEq.Imm(protocol, unix.IPPROTO_ROUTING, header), asm.JNE.Imm(protocol, unix.IPPROTO_DSTOPTS, "other"))
		p.at(header).read(0, asm.Half, "other")
		p.do(asm.Mov.Reg(protocol, asm.R0), asm.RSh.Imm(protocol, 8),
			asm.And.Imm(asm.R0, 255), asm.Add.Imm(asm.R0, 1), asm.LSh.Imm(asm.R0, 3), asm.Add.Reg(offset, asm.R0))
	}
	p.do(asm.JNE.Imm(protocol, unix.IPPROTO_TCP, "other"))

	p.at("tcp").read(12, asm.Byte, "other")
	p.do(asm.RSh.Imm(asm.R0, 4), asm.LSh.Imm(asm.R0, 2), asm.Add.Reg(offset, asm.R0),
		asm.LoadMem(frames, packet, skbLen, asm.Word), asm.JLE.Reg(frames, offset, "other"), asm.Sub.Reg(frames, offset),
		asm.LoadMem(asm.R0, packet, skbSegmentSize, asm.Word),
		asm.Add.Reg(frames, asm.R0), asm.Sub.Imm(frames, 1), asm.Div.Reg(frames, asm.R0), asm.Ja.Label("counted"))

	p.at("other").do(asm.LoadMem(frames, packet, skbSegments, asm.Word), asm.JNE.Imm(frames, 0, "counted"),
		asm.Mov.Imm(frames, 1))
	p.at("counted")
}
