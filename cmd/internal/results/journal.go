package results

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
)

// journal lists the results that have arrived. Without it, a file from an interrupted copy would look like the user's
// edit, and would be fetched again. That is safe, so the journal is not synced, and its errors are ignored.
//
// Each line has the mark of a result in its guest and that of its copy, in hexadecimal, and two quoted strings: the
// name of the copy, and why that is not its own. It is written before the copy gets that name. A line
// "earlier" has the quoted name to which keepEarlier is about to move a file.
type journal struct {
	path string

	mu       sync.Mutex
	file     *os.File         // nil until it is needed; guarded by mu
	arrivals map[mark]arrival // by the mark of the result; guarded by mu
	copies   map[mark]bool    // guarded by mu
	earlier  []string         // guarded by mu
}

type arrival struct {
	copy      mark
	name, why string
}

// copyMark leaves out the time of the inode's last change, which a rename sets.
func copyMark(name string, info fs.FileInfo) mark {
	inode := info.Sys().(*syscall.Stat_t).Ino
	return markOf(fmt.Sprintf("%q %d %d %d", name, inode, info.Size(), info.ModTime().UnixNano()))
}

// resultMark includes the history, because a guest that repeats its work repeats its inodes and its times, too.
func resultMark(it item) mark {
	return markOf(fmt.Sprintf("%q %q %q %q %o %d %d %d %d", it.from.cfg.History, it.from.Name, it.name, it.path,
		it.mode, it.size, it.inode, it.modified.UnixNano(), it.changed.UnixNano()))
}

func readJournal(path string) *journal {
	j := &journal{path: path, arrivals: map[mark]arrival{}, copies: map[mark]bool{}}
	lines, _ := os.ReadFile(path)
	for line := range strings.Lines(string(lines)) {
		var result, copied []byte
		var a arrival
		_, err := fmt.Sscanf(line, "%x %x %q %q", &result, &copied, &a.name, &a.why)
		if err == nil && len(result) == len(mark{}) && len(copied) == len(mark{}) {
			a.copy = mark(copied)
			j.arrivals[mark(result)], j.copies[a.copy] = a, true
		} else if _, err := fmt.Sscanf(line, "earlier %q", &a.name); err == nil {
			j.earlier = append(j.earlier, a.name)
		}
	}
	return j
}

// add records that a file is the copy of a result.
func (j *journal) add(it item, s spot, info fs.FileInfo) {
	result, a := resultMark(it), arrival{copyMark(s.name, info), s.name, s.why}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.arrivals[result], j.copies[a.copy] = a, true
	j.write(fmt.Sprintf("%x %x %q %q", result[:], a.copy[:], a.name, a.why))
}

func (j *journal) addEarlier(name string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.earlier = append(j.earlier, name)
	j.write(fmt.Sprintf("earlier %q", name))
}

// write adds a line. The caller holds mu.
func (j *journal) write(line string) {
	if j.file == nil {
		_ = os.MkdirAll(filepath.Dir(j.path), 0o700)
		j.file, _ = os.OpenFile(j.path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	}
	// The last line may have been cut short. The methods of a nil file fail.
	_, _ = j.file.WriteString("\n" + line)
}

func (j *journal) earlierFiles() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.earlier)
}

func (j *journal) arrivalOf(it item) (arrival, bool) {
	result := resultMark(it)
	j.mu.Lock()
	defer j.mu.Unlock()
	a, known := j.arrivals[result]
	return a, known
}

// isCopy reports whether a file is as we have left it.
func (j *journal) isCopy(name string, info fs.FileInfo) bool {
	copied := copyMark(name, info)
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.copies[copied]
}

func (j *journal) close() { _ = j.file.Close() }
