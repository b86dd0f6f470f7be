package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"fermata/vmm"
	"fermata/vmm/inject"
	"fermata/vmm/uffd"
)

// Address returns where the machine's process has a block of its Memory.
func (m *Machine) Address(mem vmm.Memory) (uint64, error) {
	if mem.Addr != 0 {
		return mem.Addr, nil
	}
	file, err := os.Stat(mem.Path)
	if err != nil {
		return 0, err
	}
	maps, err := uffd.Mappings(m.PID(), file)
	if err != nil {
		return 0, err
	}
	if len(maps) != 1 || maps[0].Offset != 0 || maps[0].Len < mem.Size {
		return 0, fmt.Errorf("%w: QEMU has not mapped memory %s as a whole", vmm.ErrUnsupported, mem.Name)
	}
	return maps[0].Addr, nil
}

// OverBases replaces the RAM of a machine by private mappings of files, one for each block. Machines with the same
// files share each page until they write to it. The result takes the place of m, unless there is an error; the machine
// is then unusable.
//
// QEMU could map the files itself, but it would open them for writing, and could change the memory of other guests.
// It could also read a page that has not arrived yet, which would leave zeros there for all of them.
//
// Preconditions: the machine was launched with shared memory, and waits for its device state.
func (m *Machine) OverBases(ctx context.Context, paths []string) (*Machine, error) {
	s := m.state
	for i, mem := range m.Memory() {
		addr, err := m.Address(mem)
		if err == nil {
			err = m.mapOver(ctx, paths[i], uintptr(addr), uintptr(mem.Size))
		}
		if err != nil {
			return nil, fmt.Errorf("share memory %s of guest %s: %w", mem.Name, m.Name(), err)
		}
		s.AnonymousMemory = append(s.AnonymousMemory, vmm.Memory{
			Name: mem.Name, Path: fmt.Sprintf("/proc/%d/mem", m.PID()), Offset: int64(addr), Size: mem.Size, Addr: addr,
		})
	}
	s.Version, s.OverBases = anonymousVersion, true
	if err := s.write(); err != nil {
		return nil, err
	}
	return newMachine(s, m.proc, m.monitor), nil
}

func (m *Machine) mapOver(ctx context.Context, path string, addr, size uintptr) (err error) {
	base, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, base.Close()) }()
	fd, done, err := m.Lend(ctx, base)
	if err != nil {
		return err
	}
	err = inject.With(ctx, m.PID(), func(t *inject.Thread) error {
		const flags = unix.MAP_PRIVATE | unix.MAP_FIXED | unix.MAP_NORESERVE
		_, err := t.Syscall(unix.SYS_MMAP, addr, size, unix.PROT_READ|unix.PROT_WRITE, flags, uintptr(fd), 0)
		for _, advice := range []uintptr{unix.MADV_DONTDUMP, unix.MADV_DONTFORK} { // as ram_block_add in QEMU
			if err == nil {
				_, err = t.Syscall(unix.SYS_MADVISE, addr, size, advice)
			}
		}
		return err
	})
	return errors.Join(err, done())
}
