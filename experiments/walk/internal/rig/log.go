package rig

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
)

func (h *Host) logPath() string { return filepath.Join(h.rig.cfg.Dir, h.Name+".log") }

// Overflowed reports whether a node has begun to drop the frames of a guest since the last call. It asks the logs,
// because a card's counters end with its guest. Only one goroutine at a time may call it.
func (r *Rig) Overflowed() (found bool, _ error) {
	for _, n := range r.Nodes {
		lines, err := n.newLines()
		if err != nil {
			return false, err
		}
		found = found || bytes.Contains(lines, []byte("guest takes no frames"))
	}
	return found, nil
}

// newLines returns the whole lines that the log has gained since the last call.
func (h *Host) newLines() ([]byte, error) {
	log, err := os.Open(h.logPath())
	if err != nil {
		return nil, err
	}
	defer log.Close()
	if _, err := log.Seek(h.logRead, io.SeekStart); err != nil {
		return nil, err
	}
	text, err := io.ReadAll(log)
	text = text[:bytes.LastIndexByte(text, '\n')+1]
	h.logRead += int64(len(text))
	return text, err
}
