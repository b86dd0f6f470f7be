package bound_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/bound"
	"fermata/cmd/internal/container/cache"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// convert returns the name of a bind's image in a new cache.
func convert(t *testing.T, m spec.Mount, meanwhile func()) (string, error) {
	own, err := cache.Open(t.TempDir(), cache.NoAncestor)
	must(t, err)
	image, err := bound.Open(t.Context(), []spec.Mount{m})
	if err != nil {
		return "", err
	}
	meanwhile()
	e, err := own.Get(t.Context(), image, func(string, int64, int64) {}, func() {})
	return filepath.Base(filepath.Dir(e.Path)), err
}

func TestOpen_GivesEqualBytesForEqualFiles(t *testing.T) {
	dir, link := t.TempDir(), filepath.Join(t.TempDir(), "link")
	write := func(content string) {
		must(t, os.WriteFile(dir+"/a", []byte(content), 0o644), os.Chtimes(dir+"/a", time.Now(), time.Unix(1, 0)))
	}
	name := func(source string, meanwhile func()) string {
		name, err := convert(t, spec.Mount{Source: source}, meanwhile)
		must(t, err)
		return name
	}
	write("one")
	first := name(dir, func() {})
	must(t, os.Symlink(dir, link), unix.Mknod(dir+"/socket", unix.S_IFSOCK, 0),
		os.Chtimes(dir, time.Now(), time.Unix(2, 0)))
	if name(link, func() { write("one more") }) != first {
		t.Error("a link to it, a socket, its time or a growing file changes the image of a directory")
	}
	if write("two"); name(dir, func() {}) == first {
		t.Error("other content of the same size and time gives the same image")
	}
	for _, content := range []string{"six", ""} {
		if _, err := convert(t, spec.Mount{Source: dir}, func() { write(content) }); fault.ClassOf(err) != fault.Busy {
			t.Errorf("a file that becomes %q meanwhile: %v", content, err)
		}
	}
}

func TestOpen_Refuses(t *testing.T) {
	dir := t.TempDir()
	must(t, unix.Mkfifo(dir+"/pipe", 0o600), os.WriteFile(dir+"/.wh.pipe", nil, 0o600))
	for source, want := range map[string]fault.Class{
		dir + "/missing": fault.NotFound, dir + "/pipe": fault.Invalid, dir: fault.Invalid,
	} {
		if _, err := convert(t, spec.Mount{Source: source}, func() {}); fault.ClassOf(err) != want {
			t.Errorf("%s: %v, want the class %s", source, err, want)
		}
	}
}
