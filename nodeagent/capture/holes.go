package capture

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"fermata/vmm/descriptor"
	"fermata/vmm/uffd"
)

// holes finds the pages that do not exist in private memory that is registered with uffd.FD.RegisterMissing. Reading
// such a page from /proc/PID/mem fails with EIO, but so does reading one that the kernel cannot get, for lack of memory
// or after an error of swap (mem_rw in fs/proc/base.c).
//
// Concurrency: safe for use by several goroutines, also during close.
type holes struct {
	pagemap *os.File
	addr    uint64   // of the memory in its process
	base    *os.File // the file that it maps, from its beginning; nil: none
}

func openHoles(pid int, r *region) (h *holes, err error) {
	h = &holes{addr: r.addr}
	if h.pagemap, err = os.Open(fmt.Sprintf("/proc/%d/pagemap", pid)); err != nil {
		return nil, err
	}
	if r.private {
		if h.base, err = openMapped(pid, r.addr); err != nil {
			return nil, errors.Join(err, h.close())
		}
	}
	return h, nil
}

// openMapped opens the file that a process has mapped at addr.
func openMapped(pid int, addr uint64) (*os.File, error) {
	all, err := uffd.All(pid)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(all, func(m uffd.Mapping) bool { return m.Addr == addr && m.Offset == 0 && m.Inode != 0 })
	if i < 0 {
		return nil, fmt.Errorf("process %d maps no file at %#x", pid, addr)
	}
	f, err := os.OpenFile(all[i].Name, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil || !all[i].Maps(st.Dev, st.Ino) {
		return nil, errors.Join(fmt.Errorf("%s is not the file that process %d maps", f.Name(), pid), err, f.Close())
	}
	return f, nil
}

// end returns how far the memory is a hole from off on, which is at most off if it is none. It looks no further than
// limit, or than one page table.
func (h *holes) end(off, limit int64) (end int64, err error) {
	end = off - off%pageBytes
	err = descriptor.With(h.pagemap, func(fd int) error {
		var table descriptor.PageTable
		err := table.Read(fd, h.addr+uint64(end), h.addr+uint64(limit))
		unswapped := sync.OnceValue(h.unswapped)
		for i := 0; err == nil && i < table.Len(); i++ {
			e := table.At(i)
			if vacant := e.Vacant(false) || h.base != nil && e.Vacant(true) && unswapped(); !vacant {
				break
			}
			end += pageBytes
		}
		return err
	})
	if err != nil || h.base == nil {
		return end, err
	}
	data, err := h.base.Seek(off, unix.SEEK_DATA) // the process may not have mapped a page of the file yet
	if errors.Is(err, unix.ENXIO) {
		data, err = h.base.Seek(0, unix.SEEK_END)
	}
	return min(end, data), err
}

// unswapped reports whether the process is known to have no private page in swap space (proc_pid_status(5)).
func (h *holes) unswapped() bool {
	status, _ := os.ReadFile(filepath.Join(filepath.Dir(h.pagemap.Name()), "status"))
	_, size, _ := strings.Cut(string(status), "\nVmSwap:")
	return strings.HasPrefix(strings.TrimSpace(size), "0 kB")
}

// close does nothing if h is nil.
func (h *holes) close() error {
	switch {
	case h == nil:
		return nil
	case h.base == nil:
		return h.pagemap.Close()
	}
	return errors.Join(h.pagemap.Close(), h.base.Close())
}
