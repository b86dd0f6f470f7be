package kernelnet

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The fields of struct __sk_buff, and the verdicts of tc (linux/bpf.h, linux/pkt_cls.h).
const (
	skbLen         field = 0
	skbProtocol    field = 16
	skbTagged      field = 20
	skbPriority    field = 32
	skbIngress     field = 36
	skbSegments    field = 164
	skbSegmentSize field = 176

	verdictNext = -1
	verdictDrop = 2
)

// packet is the register that holds a program's context. Calls keep it, and R7 to R9.
const packet = asm.R6

// Places on a program's stack.
const (
	stackScratch     field = -4
	stackDestination field = -16
	stackSource      field = -10
	stackHeaders     field = -40 // 24 bytes
)

// program is eBPF (RFC 9669) under construction. The programs are short, and depend on their devices, so they are
// assembled here, and a build needs no C compiler.
type program struct {
	code  asm.Instructions
	label string // of the next instruction
}

func newProgram() *program { return &program{code: asm.Instructions{asm.Mov.Reg(packet, asm.R1)}} }

func (p *program) do(code ...asm.Instruction) {
	if p.label != "" {
		code[0], p.label = code[0].WithSymbol(p.label), ""
	}
	p.code = append(p.code, code...)
}

// at names the next instruction.
func (p *program) at(label string) *program {
	p.label = label
	return p
}

func (p *program) end(verdict int32) { p.do(asm.Mov.Imm(asm.R0, verdict), asm.Return()) }

// redirect ends the program, and transmits the packet on the device whose index is in R1.
func (p *program) redirect() { p.do(asm.Mov.Imm(asm.R2, 0), asm.FnRedirect.Call(), asm.Return()) }

func (p *program) point(to asm.Register, onStack field) {
	p.do(asm.Mov.Reg(to, asm.RFP), asm.Add.Imm(to, int32(onStack)))
}

// copyOut copies the bytes of the packet whose offset is in R2.
func (p *program) copyOut(to field, length int32, tooShort string) {
	p.point(asm.R3, to)
	p.do(asm.Mov.Reg(asm.R1, packet), asm.Mov.Imm(asm.R4, length), asm.FnSkbLoadBytes.Call(),
		asm.JNE.Imm(asm.R0, 0, tooShort))
}

// read puts the big-endian number at the packet's offset R8+offset into R0.
func (p *program) read(offset int32, size asm.Size, tooShort string) {
	p.do(asm.Mov.Reg(asm.R2, asm.R8), asm.Add.Imm(asm.R2, offset))
	p.copyOut(stackScratch, int32(size.Sizeof()), tooShort)
	p.number(stackScratch, size)
}

// number puts a big-endian number from the stack into R0.
func (p *program) number(from field, size asm.Size) {
	if p.do(asm.LoadMem(asm.R0, asm.RFP, from, size)); size != asm.Byte {
		p.do(asm.HostTo(asm.BE, asm.R0, size))
	}
}

// lookUp points R0 to the value for a key on the stack.
func (p *program) lookUp(m *ebpf.Map, key field, missing string) {
	p.point(asm.R2, key)
	p.do(asm.LoadMapPtr(asm.R1, m.FD()), asm.FnMapLookupElem.Call(), asm.JEq.Imm(asm.R0, 0, missing))
}

// add adds a register to a field of a slot, atomically.
func (p *program) add(slot asm.Register, f field, amount asm.Register) {
	sum := asm.StoreXAdd(slot, amount, asm.DWord)
	sum.Offset = f
	p.do(sum)
}

func (p *program) count(slot asm.Register, f field, amount int32) {
	p.do(asm.Mov.Imm(asm.R1, amount))
	p.add(slot, f, asm.R1)
}

func (p *program) load(kind ebpf.ProgramType) (*ebpf.Program, error) {
	// No helper that these programs call is reserved for those under the GPL.
	loaded, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name: "fermata", Type: kind, Instructions: p.code, License: "Apache-2.0",
	})
	if err != nil {
		return nil, fmt.Errorf("load a BPF program: %w", err)
	}
	return loaded, nil
}

// filterPriority is early, but leaves room for a site's own filters.
const filterPriority = 47

// attach runs the program at a hook of a device for as long as that exists. It replaces one with the same handle
// atomically.
func (p *program) attach(h *netlink.Handle, device netlink.Link, hook, handle uint32) error {
	index := device.Attrs().Index
	if _, err := addHooks(h, device); err != nil {
		return err
	}
	loaded, err := p.load(ebpf.SchedCLS)
	if err != nil {
		return err
	}
	err = h.FilterReplace(&netlink.BpfFilter{
		Fd: loaded.FD(), Name: "fermata", DirectAction: true, FilterAttrs: netlink.FilterAttrs{
			LinkIndex: index, Parent: hook, Handle: handle, Priority: filterPriority, Protocol: unix.ETH_P_ALL,
		},
	})
	if err := errors.Join(err, loaded.Close()); err != nil {
		return fmt.Errorf("add a BPF filter to %s: %w", device.Attrs().Name, err)
	}
	return nil
}

// addHooks leaves a device alone that has them.
func addHooks(h *netlink.Handle, device netlink.Link) (added bool, _ error) {
	err := h.QdiscAdd(&netlink.Clsact{QdiscAttrs: netlink.QdiscAttrs{
		LinkIndex: device.Attrs().Index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT,
	}})
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return false, fmt.Errorf("add the qdisc clsact to %s: %w", device.Attrs().Name, err)
	}
	return err == nil, nil
}
