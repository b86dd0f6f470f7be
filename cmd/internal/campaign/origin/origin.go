// Package origin records what the results of a campaign belong to: the files that its guests boot, its base images, its
// checkpoint and its scripts. It notices when one of them has changed.
package origin

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/suite"
	"fermata/cmd/internal/container/source"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

// Marks has a text for each thing that differs if the thing does. It is empty if the thing could not be read. A key is
// the absolute path of a file, or begins with one of the words below.
type Marks map[string]string

const image, container, checkpoint = "image ", "container ", "checkpoint "

// mostHashed is the size up to which a file is known by its content, and not by its size and time.
const mostHashed = 1 << 30

// OfGuests marks the files and images of a specification.
func OfGuests(ctx context.Context, op api.OperatorClient, s *spec.Spec) Marks {
	var things []string
	for _, g := range s.Guests {
		if things = append(things, g.Kernel, g.Initrd); g.Container != nil {
			things = append(append(things, container+g.Container.Image), boundBy(g.Container)...)
		}
		for _, d := range g.Disks {
			if things = append(things, d.Path); d.Image != "" {
				things = append(things, image+d.Image)
			}
		}
	}
	return mark(ctx, op, things)
}

// OfFiles marks files by their absolute paths.
func OfFiles(ctx context.Context, paths []string) Marks { return mark(ctx, nil, paths) }

// OfCheckpoint marks a checkpoint. A cluster that is made again may give another one the same ID.
func OfCheckpoint(c *api.Checkpoint) Marks {
	return Marks{checkpoint + c.GetId(): fmt.Sprint(c.GetCreatedUnixNs())}
}

// OfScripts marks the files of "depends", and the programs that commands on the host name by their paths. The files
// that these commands write are none of them.
func OfScripts(ctx context.Context, f *scenario.File) Marks {
	files := dependencies(f)
	for _, command := range f.HostCommands() {
		dirs, last := []string{f.Dir}, "" // the command may have entered each of them
		for word := range strings.FieldsFuncSeq(command, func(r rune) bool { return strings.ContainsRune(separators, r) }) {
			for _, dir := range dirs {
				path := strings.TrimPrefix(word, "$PWD/")
				if !filepath.IsAbs(path) {
					path = filepath.Join(dir, path)
				}
				if info, err := os.Stat(path); last == "cd" && err == nil && info.IsDir() && !slices.Contains(dirs, path) {
					dirs = append(dirs, path)
				} else if isProgram(path) {
					files = append(files, path)
				}
			}
			last = word
		}
	}
	return mark(ctx, nil, files)
}

func dependencies(f *scenario.File) (files []string) {
	if f.HasTests() {
		files = suite.Sources(f.Dir)
	}
	for _, pattern := range f.Depends {
		if !filepath.IsAbs(pattern) {
			pattern = filepath.Join(globEscaper.Replace(f.Dir), pattern)
		}
		found, _ := filepath.Glob(pattern) // the file has only valid patterns
		if len(found) == 0 {
			files = append(files, pattern) // so that it is reported as unreadable
		}
		for _, path := range found {
			files = append(files, filesIn(path)...)
		}
	}
	return files
}

// filesIn returns the files below a directory, apart from the results of campaigns. Any other path stands for itself.
func filesIn(path string) (files []string) {
	entries, err := os.ReadDir(path)
	if err != nil {
		return []string{path}
	}
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == "trials.jsonl" }) {
		return nil
	}
	for _, e := range entries {
		if below := filepath.Join(path, e.Name()); e.IsDir() {
			files = append(files, filesIn(below)...)
		} else {
			files = append(files, below)
		}
	}
	return files
}

// Added returns the files of "depends" that have no mark yet.
func (m Marks) Added(f *scenario.File) []string {
	return slices.DeleteFunc(dependencies(f), func(file string) bool { _, marked := m[file]; return marked })
}

const separators = " \t\n;&|()<>=`'\""

var globEscaper = strings.NewReplacer(`\`, `\\`, "*", `\*`, "?", `\?`, "[", `\[`)

// isProgram leaves out Fermata itself, whose upgrade must not end a campaign.
func isProgram(path string) bool {
	info, err := os.Stat(path)
	self, _ := os.Stat("/proc/self/exe") // SameFile takes nil
	if err != nil || !info.Mode().IsRegular() || os.SameFile(info, self) {
		return false
	}
	if slices.Contains(strings.Fields(".sh .bash .py .pl .rb .awk .js .lua .clj .jar .go .jq"), filepath.Ext(path)) {
		return true
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }() // nothing was written
	magic, _ := io.ReadAll(io.LimitReader(f, 4))
	return bytes.HasPrefix(magic, []byte("#!")) || string(magic) == "\x7fELF"
}

func mark(ctx context.Context, op api.OperatorClient, things []string) Marks {
	m := Marks{}
	for _, thing := range things {
		if _, done := m[thing]; !done && thing != "" && ctx.Err() == nil {
			m[thing] = read(ctx, op, thing)
		}
	}
	return m
}

func read(ctx context.Context, op api.OperatorClient, thing string) string {
	if name, is := strings.CutPrefix(thing, image); is {
		reply, _ := op.GetImage(ctx, &api.GetImageRequest{Name: name})
		return reply.GetContent()
	}
	if name, is := strings.CutPrefix(thing, container); is {
		opened, err := source.Open(ctx, name, os.Getenv)
		if err != nil {
			return ""
		}
		defer func() { _ = opened.Close() }()       // only read
		if path, is := source.SIFPath(opened); is { // its identity changes with a chmod or a copy
			return read(ctx, op, path)
		}
		return opened.Identity()
	}
	if path, is := strings.CutPrefix(thing, bound); is {
		return readBound(ctx, path)
	}
	if id, is := strings.CutPrefix(thing, checkpoint); is {
		c, err := op.GetCheckpoint(ctx, &api.GetCheckpointRequest{Id: id})
		if err != nil {
			return ""
		}
		return OfCheckpoint(c)[thing]
	}
	info, err := os.Stat(thing)
	if err != nil || !info.Mode().IsRegular() {
		return ""
	}
	if info.Size() > mostHashed {
		return fmt.Sprintf("%d bytes of %s", info.Size(), info.ModTime().UTC().Format(time.RFC3339Nano))
	}
	f, err := os.Open(thing)
	if err != nil {
		return ""
	}
	defer func() { _ = f.Close() }() // nothing was written
	sum := sha256.New()
	if _, err := io.Copy(sum, f); err != nil {
		return ""
	}
	return fmt.Sprintf("sha256:%x", sum.Sum(nil))
}

// Compare returns the things that are certainly no longer what they were, and those of which nobody can tell.
func (m Marks) Compare(ctx context.Context, op api.OperatorClient) (changed, unknown []string) {
	for _, thing := range slices.Sorted(maps.Keys(m)) {
		_, err := os.Stat(thing)
		switch now := read(ctx, op, thing); {
		case filepath.IsAbs(thing) && m[thing] != "" && errors.Is(err, fs.ErrNotExist):
			changed = append(changed, thing)
		case now == "" || m[thing] == "":
			unknown = append(unknown, thing)
		case now != m[thing]:
			changed = append(changed, thing)
		}
	}
	return changed, unknown
}

// Move returns the marks of a campaign whose file has moved from one directory to another.
func (m Marks) Move(from, to string) Marks {
	moved := Marks{}
	for thing, mark := range m {
		path := strings.TrimPrefix(thing, bound)
		if rest, inside := strings.CutPrefix(path+"/", from+"/"); inside {
			if _, err := os.Stat(filepath.Join(to, rest)); err == nil {
				thing = strings.TrimSuffix(thing, path) + filepath.Join(to, rest)
			}
		}
		moved[thing] = mark
	}
	return moved
}

// WrittenAfter returns the files that have been written after a time.
func (m Marks) WrittenAfter(t time.Time) (files []string) {
	for _, thing := range slices.Sorted(maps.Keys(m)) {
		if info, err := os.Stat(thing); filepath.IsAbs(thing) && err == nil && info.ModTime().After(t) {
			files = append(files, thing)
		}
	}
	return files
}
