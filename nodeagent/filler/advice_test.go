package filler

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/imageio/vfs/mounttest"
	"fermata/protocol/mustrun"
	"fermata/vmm/uffd"
)

func TestExplainMemory_NamesWhatIsFull(t *testing.T) {
	mustrun.Need(t, mustrun.Root, mustrun.UFFD)
	dir, data := t.TempDir(), make([]byte, 64<<10)
	mounttest.Mount(t, "tmpfs", dir, "size=4k")
	f, err := os.Create(filepath.Join(dir, "base"))
	if err = errors.Join(err, f.Truncate(int64(len(data)))); err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	pages, err := uffd.NewFileFiller(f, len(data))
	if err != nil {
		t.Fatal(err)
	}
	defer pages.Close()
	for _, c := range []struct {
		err  error
		want string
	}{
		{pages.Fill(0, data), "memory_dir"},
		{unix.Fallocate(int(f.Fd()), 0, 0, int64(len(data))), "memory_dir"},
		{os.WriteFile(filepath.Join(dir, "record"), data, 0o600), "space in " + dir},
	} {
		if got := explainMemory(c.err); !strings.Contains(got, c.want) {
			t.Errorf("%q does not name %s", got, c.want)
		}
	}
}
