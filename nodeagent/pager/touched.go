package pager

import (
	"cmp"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// A guest touches much the same memory after each restart, so a Server loads that first (Ustiugov et al.,
// "Benchmarking, analysis, and optimization of serverless function snapshots", 2021). The list is only a hint, so
// errors are ignored.
const (
	// touchedWithin is how long faults are added to the list.
	touchedWithin = 5 * time.Second
	// maxTouched limits the list to 64 MiB of small pages.
	maxTouched = 256
	// aheadBytes is how much of the list is read while QEMU starts, and waits in memory until then.
	aheadBytes = 32 << 20
	// maxLists is how many lists a node keeps.
	maxLists = 1024
)

// readTouched returns the list of the last restart, without units that this memory does not have.
func (s *Server) readTouched() (list []place) {
	var stored [][2]int
	if data, err := os.ReadFile(s.touched); err != nil || json.Unmarshal(data, &stored) != nil {
		return nil
	}
	for _, p := range stored[:min(len(stored), maxTouched)] {
		if p[0] >= 0 && p[0] < len(s.blocks) && p[1] >= 0 && p[1] < s.blocks[p[0]].units() {
			list = append(list, place{p[0], p[1]})
		}
	}
	return list
}

// loadTouched loads the units of a list. What fails is tried again with the rest.
func (s *Server) loadTouched(ctx context.Context, list []place) {
	ahead := s.readAhead(ctx, slices.Concat([]place{{}}, list)) // the first fault needs the tree in any case
	select {
	case <-s.ready:
	case <-ctx.Done():
		return
	}
	for _, u := range ahead {
		_, _ = s.put(u.place, 1, s.blocks[u.block].unit(u.unit).Off, u.data)
	}
	for _, p := range list { // without rests, because the guest is about to wait for them
		// The guest faults in the same order. Without the claim, each unit would be loaded twice once it has caught up.
		if ctx.Err() == nil && s.claim(p, false) && !s.try(ctx, p) {
			go s.insist(ctx, p) // as in demand
			return
		}
	}
}

// readUnit is a unit with its content.
type readUnit struct {
	place
	data []byte
}

// readAhead reads units until QEMU has started, with one processor.
func (s *Server) readAhead(ctx context.Context, list []place) (ahead []readUnit) {
	var size int64
	for _, p := range list {
		select {
		case <-s.ready:
			return ahead
		default:
		}
		if s.arrived(p) { // for another guest with the same base
			continue
		}
		b := s.blocks[p.block].Block
		part := b.unit(p.unit)
		data, err := s.read(ctx, b, part, make([]byte, part.Len))
		if size += part.Len; err != nil || size > aheadBytes {
			break
		}
		ahead = append(ahead, readUnit{p, data})
	}
	return ahead
}

// writeTouched stores a list. If that is too long, the oldest units go; those that are still needed return by a fault.
func (s *Server) writeTouched(list []place) {
	if s.touched == "" {
		return
	}
	var stored [][2]int
	for _, p := range list {
		if entry := [2]int{p.block, p.unit}; !slices.Contains(stored, entry) {
			stored = append(stored, entry)
		}
	}
	data, _ := json.Marshal(stored[max(len(stored)-maxTouched, 0):]) // numbers always marshal
	dir := filepath.Dir(s.touched)
	if os.MkdirAll(dir, 0o700) == nil && os.WriteFile(s.touched, data, 0o600) == nil {
		removeOldLists(dir)
	}
}

func removeOldLists(dir string) {
	entries, _ := os.ReadDir(dir)
	if len(entries) <= maxLists {
		return
	}
	written := map[string]int64{}
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			written[e.Name()] = info.ModTime().UnixNano()
		}
	}
	slices.SortFunc(entries, func(a, b os.DirEntry) int { return cmp.Compare(written[a.Name()], written[b.Name()]) })
	for _, e := range entries[:len(entries)-maxLists/2] {
		_ = os.Remove(filepath.Join(dir, e.Name()))
	}
}
