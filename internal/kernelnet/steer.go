package kernelnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"fermata/internal/rawfd"
)

// steer chooses among the queues of a tap by the bytes of each frame alone. The kernel's own hash differs between nodes
// and paths, so a recorded frame and the next of its flow could get different queues.
func steer(tap *os.File) error {
	loaded, err := steerProgram().load(ebpf.SocketFilter)
	if err != nil {
		return err
	}
	err = rawfd.With(tap, func(fd int) error { return unix.IoctlSetPointerInt(fd, unix.TUNSETSTEERINGEBPF, loaded.FD()) })
	if err := errors.Join(err, loaded.Close()); err != nil {
		return fmt.Errorf("steer the queues of a tap: %w", err)
	}
	return nil
}

// steerProgram returns a number that the tap divides by its queues. A sentinel names its own. That of other frames is a
// hash of the sender and, for TCP, of the ports. UDP goes by its sender, because only some of its datagrams may be
// fragmented.
func steerProgram() *program {
	const offset, hash = asm.R8, asm.R9
	p := newProgram()
	p.do(asm.Mov.Imm(offset, 0), asm.Mov.Imm(hash, 0))
	p.read(0, asm.Word, "mix")
	p.do(asm.JNE.Imm32(asm.R0, int32(binary.BigEndian.Uint32([]byte(sentinelHead))), "frame"))
	p.read(int32(len(sentinelHead)), asm.Byte, "mix")
	p.do(asm.Return())

	p.at("frame").read(8, asm.Word, "mix")
	p.do(asm.Mov.Reg(hash, asm.R0), asm.Mov.Imm(offset, ethernetHeader),
		asm.LoadMem(asm.R0, packet, skbTagged, asm.Word), asm.JNE.Imm(asm.R0, 0, "mix")) // like a tag in its bytes
	p.read(-2, asm.Half, "mix")
	p.do(asm.JEq.Imm(asm.R0, unix.ETH_P_IPV6, "ipv6"), asm.JNE.Imm(asm.R0, unix.ETH_P_IP, "mix"))
	p.read(6, asm.Word, "mix") // flags, offset of the fragment, time to live, protocol
	p.do(asm.And.Imm(asm.R0, 0x3fff00ff), asm.JNE.Imm(asm.R0, unix.IPPROTO_TCP, "mix"))
	p.read(0, asm.Byte, "mix")
	p.do(asm.And.Imm(asm.R0, 15), asm.LSh.Imm(asm.R0, 2), asm.Add.Reg(offset, asm.R0), asm.Ja.Label("ports"))

	p.at("ipv6").read(6, asm.Byte, "mix")
	p.do(asm.JNE.Imm(asm.R0, unix.IPPROTO_TCP, "mix"), asm.Add.Imm(offset, ipv6Header))

	p.at("ports").read(0, asm.Word, "mix")
	p.do(asm.Xor.Reg(hash, asm.R0))

	// The factor is GOLDEN_RATIO_32 of linux/hash.h. All bits count for the highest of the product.
	p.at("mix").do(asm.Mov.Reg(asm.R0, hash), asm.Mul.Imm32(asm.R0, 0x61c88647), asm.RSh.Imm(asm.R0, 24), asm.Return())
	return p
}
