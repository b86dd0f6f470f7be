package dataplane

import (
	"errors"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/internal/consolelog"
)

// punchAlign is the unit in which file systems free space.
const punchAlign = 4096

// trimOutput limits the size of the guests' output files while no agent does it, and guards their consoles.
func (s *Server) trimOutput() {
	s.mu.Lock()
	attended := s.session != nil
	guests := slices.Collect(maps.Values(s.guests))
	s.mu.Unlock()
	for _, p := range guests {
		_ = consolelog.GuardFirst(p.output, p.outputBytes) // the agent, which may hang, does that too, and logs errors
		if attended {
			continue
		}
		for _, path := range p.output {
			if err := Trim(path, p.outputBytes); err != nil && !errors.Is(err, os.ErrNotExist) {
				s.log.Error("cannot trim the output of a guest", "error", err)
			}
		}
	}
}

// Trim frees disk space of a file that occupies more than limit bytes. It keeps the newest
// limit/2 bytes and replaces all older ones by a hole. The file keeps its size, so offsets in it
// stay valid, and QEMU can continue to write to it.
func Trim(path string, limit int64) error {
	var st unix.Stat_t
	if err := unix.Lstat(path, &st); err != nil {
		return &os.PathError{Op: "lstat", Path: path, Err: err}
	}
	if st.Blocks*512 <= limit {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	end := (st.Size - limit/2) &^ (punchAlign - 1)
	if end <= 0 {
		return nil // the file system has preallocated blocks beyond the end of the file
	}
	err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, end)
	if errors.Is(err, unix.EOPNOTSUPP) {
		// QEMU continues at offset 0, because it opened the file for appending. So no offset reveals the gap.
		return errors.Join(consolelog.Mark(f), f.Truncate(0))
	}
	if err != nil {
		return &os.PathError{Op: "fallocate", Path: path, Err: err}
	}
	return nil
}
