package results

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// A job may begin in a home directory on a slow file system, so only so much of it is listed beside the inputs.
const (
	maxOthers     = 100_000
	maxOthersTime = time.Minute
)

// mark is the digest of some facts about a file.
type mark [16]byte

func markOf(facts string) mark {
	digest := sha256.Sum256([]byte(facts))
	return mark(digest[:len(mark{})])
}

// Baseline recognises the files of the job's directory as they were at staging. It has only their digests, because it
// is kept in a guest. The zero value knows no file.
type Baseline struct {
	marks    map[mark]bool
	complete bool
}

// marksOf returns the mark of a file, and one that ignores changes to its inode alone.
func marksOf(name string, info fs.FileInfo) (exact, loose mark) {
	facts := fmt.Sprintf("%q %d %d %d", name, info.Mode().Type(), info.Size(), info.ModTime().UnixNano())
	return markOf(fmt.Sprint(facts, " ", info.Sys().(*syscall.Stat_t).Ctim.Nano())), markOf(facts)
}

func (b Baseline) has(name string, info fs.FileInfo) bool {
	exact, loose := marksOf(name, info)
	return b.marks[exact] || b.marks[loose]
}

// NoteHost lists the inputs in a job's directory, and then the rest from the top down. A file that it cannot read or
// does not reach will not be overwritten.
func NoteHost(ctx context.Context, dir string, inputs []string) Baseline {
	b := Baseline{marks: map[mark]bool{}}
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return b
	}
	for _, input := range inputs {
		input, err := filepath.EvalSymlinks(input)
		if name, inside := below(dir, input); inside && err == nil {
			b.walk(dir, name, func() bool { return ctx.Err() == nil })
		}
	}
	most, until := len(b.marks)+maxOthers, time.Now().Add(maxOthersTime)
	b.complete = b.walk(dir, ".", func() bool {
		return ctx.Err() == nil && len(b.marks) < most && time.Now().Before(until)
	})
	return b
}

// walk adds a tree for as long as it may go on, and reports whether it has added all.
func (b Baseline) walk(dir, top string, goesOn func() bool) bool {
	var queue []string
	add := func(name string, info fs.FileInfo) {
		if info.IsDir() {
			queue = append(queue, name)
			return
		}
		exact, loose := marksOf(name, info)
		if info.Sys().(*syscall.Stat_t).Nlink > 1 { // the inode changes when a result replaces another of its names
			exact = loose
		}
		b.marks[exact] = true
	}
	info, err := os.Lstat(filepath.Join(dir, top))
	if err != nil {
		return false
	}
	all := true
	for add(top, info); len(queue) > 0 && goesOn(); queue = queue[1:] {
		f, err := os.Open(filepath.Join(dir, queue[0]))
		if err != nil {
			all = false
			continue
		}
		for err == nil && goesOn() {
			var infos []fs.FileInfo
			infos, err = f.Readdir(1024)
			for _, info := range infos {
				add(path.Join(queue[0], info.Name()), info)
			}
		}
		all = all && err == io.EOF
		_ = f.Close() // only read
	}
	return all && len(queue) == 0
}

// Marshal returns the form that ParseBaseline reads, in this release and later ones: C if the listing is complete and
// P if not, and then the marks.
func (b Baseline) Marshal() string {
	var s strings.Builder
	s.WriteString(map[bool]string{true: "C", false: "P"}[b.complete])
	for m := range b.marks {
		s.Write(m[:])
	}
	return s.String()
}

// ParseBaseline reads what Marshal has returned. What is missing of that is not known.
func ParseBaseline(s string) Baseline {
	b := Baseline{marks: map[mark]bool{}, complete: strings.HasPrefix(s, "C")}
	for s = s[min(len(s), 1):]; len(s) >= len(mark{}); s = s[len(mark{}):] {
		b.marks[mark([]byte(s[:len(mark{})]))] = true
	}
	return b
}
