package dataplane

import (
	"errors"
	"maps"
	"os"
	"slices"

	"fermata/nodeagent/internal/consolelog"
)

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
			if err := consolelog.Trim(path, p.outputBytes); err != nil && !errors.Is(err, os.ErrNotExist) {
				s.log.Error("cannot trim the output of a guest", "error", err)
			}
		}
	}
}

// Trim frees disk space of a file that occupies more than limit bytes. It keeps the newest
// limit/2 bytes and replaces all older ones by a hole. The file keeps its size, so offsets in it
// stay valid, and QEMU can continue to write to it.
func Trim(path string, limit int64) error { return consolelog.Trim(path, limit) }
