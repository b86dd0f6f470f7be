package injector

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"os"

	"golang.org/x/sys/unix"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
)

// namedBits is how many of a guest's flipped bits the details name. The seed determines the others.
const namedBits = 32

// bit is a bit of a guest's RAM.
type bit struct {
	guest, host uint64 // address of its byte, as in vmm.Span
	number      uint8  // 0 is the least significant
}

func planFlip(ctx context.Context, s *strike) error {
	if err := s.refuseStalled(ctx); err != nil {
		return err
	}
	ram, err := s.Guest.Machine.RAM(ctx)
	if err != nil {
		return err
	}
	s.bits, err = chooseBits(s.rand(), within(ram, s.Fault.GetMemory()), max(s.Fault.GetCount(), 1))
	return err
}

// within returns the parts of spans that are in a range. A nil range has all addresses.
func within(spans []vmm.Span, r *api.MemoryRange) (parts []vmm.Span) {
	start, end := uint64(0), uint64(math.MaxUint64)
	if r != nil {
		start, end = r.GetStart(), r.GetStart()+r.GetBytes()
	}
	for _, s := range spans {
		if from, to := max(s.Guest, start), min(s.Guest+s.Bytes, end); from < to {
			parts = append(parts, vmm.Span{Guest: from, Host: s.Host + from - s.Guest, Bytes: to - from})
		}
	}
	return parts
}

// chooseBits draws count different bits from spans, each with the same probability.
func chooseBits(random *rand.Rand, spans []vmm.Span, count uint64) (bits []bit, _ error) {
	var all uint64
	for _, s := range spans {
		all += 8 * s.Bytes
	}
	switch {
	case all == 0:
		return nil, fault.New(fault.Invalid, "it has no RAM in that range")
	case all < count:
		return nil, fault.New(fault.Invalid, "it has only %d bits of RAM in that range", all)
	}
	for drawn := map[uint64]bool{}; uint64(len(bits)) < count; {
		n := random.Uint64N(all)
		if drawn[n] {
			continue
		}
		drawn[n] = true
		offset := n / 8
		for _, s := range spans {
			if offset < s.Bytes {
				bits = append(bits, bit{guest: s.Guest + offset, host: s.Host + offset, number: uint8(n % 8)})
				break
			}
			offset -= s.Bytes
		}
	}
	return bits, nil
}

// beginFlip reads and writes through QEMU's own mapping, so its accesses fault like those of the guest. Lazy memory
// arrives first, a shared page is copied, and the tracking of writes sees the change. Writing to the memory's file
// would do none of that.
func beginFlip(ctx context.Context, s *strike) error {
	pid := s.Guest.Machine.PID()
	if err := touch(ctx, pid, s.bits); err != nil {
		return err
	}
	if !s.Guest.Held() { // or a write of the guest to the same byte could be lost
		if err := s.standStill(ctx); err != nil {
			return err
		}
	}
	for _, b := range s.bits {
		var value byte
		err := transfer(unix.ProcessVMReadv, pid, b.host, &value)
		if value ^= 1 << b.number; err == nil {
			err = transfer(unix.ProcessVMWritev, pid, b.host, &value)
		}
		if err != nil {
			return fmt.Errorf("flip a bit at %#x: %w", b.guest, err)
		}
		if s.Hits++; s.Hits <= namedBits {
			s.Details = append(s.Details, fmt.Sprintf("flipped bit %d at %#x", b.number, b.guest))
		}
	}
	if s.Hits > namedBits {
		s.Details = append(s.Details, fmt.Sprintf("flipped %d more", s.Hits-namedBits))
	}
	return nil
}

// touch reads the bytes of bits, so that the guest need not be paused while lazy memory arrives. A read cannot be
// interrupted. If ctx ends first, it goes on until its page is there or QEMU has ended.
func touch(ctx context.Context, pid int, bits []bit) error {
	done := make(chan error, 1)
	go func() {
		var err error
		for i := 0; i < len(bits) && err == nil && ctx.Err() == nil; i++ {
			err = transfer(unix.ProcessVMReadv, pid, bits[i].host, new(byte))
		}
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("wait for its memory: %w", context.Cause(ctx))
	}
}

// transfer reads or writes one byte of another process.
func transfer(call func(int, []unix.Iovec, []unix.RemoteIovec, uint) (int, error), pid int, at uint64, b *byte) error {
	_, err := call(pid, []unix.Iovec{{Base: b, Len: 1}}, []unix.RemoteIovec{{Base: uintptr(at), Len: 1}}, 0)
	return os.NewSyscallError("process_vm_readv or process_vm_writev", err)
}
