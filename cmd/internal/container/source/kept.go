package source

import (
	"os"
	"path/filepath"
	"slices"
	"time"
)

// kept is a directory with the beginnings of blobs, each named by its digest.
//
// It needs neither locks nor syncs. All writers put the same bytes at the same places, and none truncates a file. A
// crash may still spoil one, so only its digest proves it.
type kept struct {
	dir  string // if it is empty, nothing is kept
	used bool   // it has taken room

	unproven string   // the last blob that was read from here, but not to its end
	dropped  []string // these were spoilt once, and are not read again
}

// open returns the file of a blob, or nil. trusted says that its bytes may be used.
func (k *kept) open(hex string) (_ *os.File, trusted bool) {
	if k.dir == "" {
		return nil, false
	}
	_ = os.Mkdir(k.dir, 0o700)
	_ = os.Chtimes(k.dir, time.Time{}, time.Now()) // its age says whether it is abandoned
	f, err := os.OpenFile(filepath.Join(k.dir, hex), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, false
	}
	k.used = true
	return f, !slices.Contains(k.dropped, hex)
}

// remove may fail, because a spoilt file that stays is found out again.
func (k *kept) remove(hex string) {
	if k.dir != "" {
		_ = os.Remove(filepath.Join(k.dir, hex))
	}
}

// dropUnproven removes the file that may have caused a failure, and reports whether there is one.
func (k *kept) dropUnproven() bool {
	if k.unproven == "" {
		return false
	}
	k.remove(k.unproven)
	k.dropped, k.unproven = append(k.dropped, k.unproven), ""
	return true
}

// giveUp removes all, and keeps no more. What it cannot remove is soon abandoned.
func (k *kept) giveUp() {
	if k.dir != "" {
		_ = os.RemoveAll(k.dir)
	}
	k.dir = ""
}
