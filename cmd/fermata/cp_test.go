package main

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fermata/cmd/internal/operatortest"
	"fermata/protocol/wait/waittest"
)

// filesBelow describes everything but the directories below dir.
func filesBelow(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := map[string]string{}
	noErr(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		switch name := path[len(dir):]; {
		case err != nil:
		case info.Mode().IsRegular():
			var data []byte
			data, err = os.ReadFile(path)
			all[name] = fmt.Sprintf("%s %d %x", info.Mode(), info.ModTime().Unix(), sha256.Sum256(data))
		case info.Mode()&fs.ModeSymlink != 0:
			all[name], err = os.Readlink(path)
		}
		return err
	}))
	return all
}

func wantFiles(t *testing.T, dir string, want map[string]string) {
	t.Helper()
	if diff := cmp.Diff(want, filesBelow(t, dir)); diff != "" {
		t.Errorf("%s (-want +got):\n%s", dir, diff)
	}
}

func randomFile(t *testing.T, path string, size int, mode fs.FileMode) {
	t.Helper()
	data := make([]byte, size)
	_, _ = rand.Read(data)
	noErr(t, os.MkdirAll(filepath.Dir(path), 0o755))
	noErr(t, os.WriteFile(path, data, mode))
	noErr(t, os.Chtimes(path, time.Time{}, time.Unix(1_700_000_000, 0)))
}

func TestCopy_TakesATreeInAndOut(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	t.Chdir(t.TempDir())
	randomFile(t, "job/solver", 3<<20+17, 0o755)
	randomFile(t, "job/in put/a:b*.dat", 128<<10, 0o600)
	randomFile(t, "job/in put/empty.dat", 0, 0o444)
	noErr(t, os.Symlink("/no/where", "job/link"))
	noErr(t, syscall.Mkfifo("job/pipe", 0o600))
	want := filesBelow(t, "job")

	for range 2 { // the second time replaces the files
		wantEnd(t, fermata(t, s, "cp", "job", "demo:"), 0, "skipped job/pipe")
	}
	wantFiles(t, guests.Home("a")+"/job", want)
	wantFiles(t, guests.Home("b")+"/job", want)

	wantEnd(t, fermata(t, s, "cp", "demo/a:~/job", "back"), 0, "")
	wantFiles(t, "back", want)
	wantEnd(t, fermata(t, s, "cp", "demo:j?b", "all"), 0, "")
	wantFiles(t, "all/a/job", want)
	wantFiles(t, "all/b/job", want)
}

func TestCopy_RefusesBeforeItWrites(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	t.Chdir(t.TempDir())
	randomFile(t, "x", 1, 0o644)
	randomFile(t, "other/x", 1, 0o644)
	randomFile(t, guests.Home("b")+"/linked/planted", 1, 0o644)
	noErr(t, os.Symlink("other", "linked"))
	noErr(t, syscall.Mkfifo(guests.Home("a")+"/pipe", 0o600))
	before := filesBelow(t, ".")
	for _, c := range []struct {
		args   []string
		status int
		want   string
	}{
		{[]string{"x", "y"}, 2, "exactly one side"},
		{[]string{"demo/a:x", "demo/b:x"}, 2, "exactly one side"},
		{[]string{"x", "demo/a:x", "demo/b:"}, 2, "different places"},
		{[]string{"x", "missing", "demo/a:"}, 3, "copy to demo/a:: missing: no such file"}, // before any login
		{[]string{"x", "other/x", "demo/a:"}, 2, "would get the same name"},
		{[]string{"x", "demo/a:nowhere/"}, 3, "demo/a:nowhere/: no such directory"},
		{[]string{"x", "demo/a:pipe"}, 4, "is not a regular file"},
		{[]string{"demo/a:missing*", "."}, 3, "demo/a:missing*: no such file"},
		{[]string{"demo/b:linked", "."}, 4, "linked exists, and is not a directory"},
	} {
		wantEnd(t, fermata(t, s, append([]string{"cp"}, c.args...)...), c.status, c.want)
	}
	wantFiles(t, guests.Home("a"), map[string]string{})
	wantFiles(t, ".", before)
}

func TestCopy_NamesAFullDiskAndKeepsTheOldFile(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	small, big := t.TempDir(), guests.Home("a")+"/big"
	noErr(t, syscall.Mount("none", small, "tmpfs", 0, "size=1m"))
	t.Cleanup(func() { noErr(t, syscall.Unmount(small, syscall.MNT_DETACH)) })
	randomFile(t, big, 4<<20, 0o644)
	randomFile(t, small+"/big", 10, 0o644)
	before := filesBelow(t, small)

	wantEnd(t, fermata(t, s, "cp", big, "demo/a:"+small), 8, "demo/a:"+small+"/big: no space left on the guest's disk; "+
		"delete files in the guest, or move to a larger disk: fermata image save, then fermata up --disk-size")
	wantFiles(t, small, before)
	wantEnd(t, fermata(t, s, "cp", "demo/a:big", small), 8, small+"/big: no space left on device\n")
	wantFiles(t, small, before)
}

func TestCopy_LeavesNoPartWhenItIsCutShort(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	huge := guests.Home("a") + "/huge"
	randomFile(t, huge, 0, 0o644)
	noErr(t, program(t, "fallocate", "-l", "2G", huge).Run()) // holes would take no time
	for _, c := range []struct {
		from, place string
		status      int
		want        string
	}{{huge, "demo/a:", 130, "interrupted"}, {"demo/a:huge", "", 130, "interrupted"}, {"demo/a:huge", "", 11, "demo@1"}} {
		to := t.TempDir()
		cmd := asProcess(t, s, "cp", c.from, c.place+to)
		_, end := begin(t, cmd)
		waittest.Until(t, time.Minute, "the copy has begun", func() bool {
			entries, _ := os.ReadDir(to)
			return len(entries) > 0
		})
		if c.status == 130 {
			noErr(t, cmd.Process.Signal(os.Interrupt))
		} else {
			guests.RollBack()
		}
		wantEnd(t, end(), c.status, c.want)
		wantFiles(t, to, map[string]string{})
	}
}

func TestCopy_PatternsMatchAsInAShell(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	here, home := t.TempDir(), guests.Home("a")
	t.Chdir(here)
	randomFile(t, home+"/result", 1, 0o644)
	noErr(t, os.Symlink("gone", home+"/dangling"))
	noErr(t, syscall.Mkfifo(home+"/pipe", 0o600))
	want := filesBelow(t, home)
	randomFile(t, home+"/.ssh/id_ed25519", 1, 0o600)
	wantEnd(t, fermata(t, s, "cp", "demo/a:*", "."), 0, "skipped demo/a:pipe")
	wantFiles(t, here, want)

	t.Setenv("HOME", here)
	randomFile(t, here+"/.ssh/id_ed25519", 2, 0o600)
	want = filesBelow(t, here)
	for _, whole := range []string{"demo/a:", "demo/a:~", "demo/a:."} {
		wantEnd(t, fermata(t, s, "cp", whole, "."), 4, "would replace your own ssh keys")
	}
	wantFiles(t, here, want)
	wantEnd(t, fermata(t, s, "cp", "demo/a:", t.TempDir()), 0, "")
}

func TestCopy_KeepsHoles(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	t.Chdir(t.TempDir())
	const create = `mkdir in; truncate -s 1000G in/large; truncate -s 3M in/small
		for f in in/*; do echo data | dd of=$f bs=1M seek=2 conv=notrunc status=none; done`
	noErr(t, program(t, "sh", "-ec", create).Run())
	wantEnd(t, fermata(t, s, "cp", "in", "demo/a:"), 0, "")
	wantEnd(t, fermata(t, s, "cp", "demo/a:in", "out"), 0, "")
	const check = `for f in large small; do
		test "$(stat -c %s "$1/$f")" = "$(stat -c %s in/$f)"; test "$(stat -c %b "$1/$f")" -le 256; cmp -n 4M "$1/$f" in/$f
	done`
	for _, dir := range []string{guests.Home("a") + "/in", "out"} {
		if out, err := program(t, "sh", "-exc", check, "sh", dir).CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", dir, err, out)
		}
	}
}

func TestCopy_ReadsFilesWhoseSizeSaysNothing(t *testing.T) {
	s, _ := operatortest.WithGuests(t)
	for _, name := range []string{"/proc/version", "/sys/devices/system/cpu/possible"} {
		dir := t.TempDir()
		wantEnd(t, fermata(t, s, "cp", "demo/a:"+name, dir+"/out"), 0, "")
		wantEnd(t, fermata(t, s, "cp", name, "demo/a:"+dir+"/in"), 0, "")
		const compare = `cat $1 | cmp - $2/out && cmp $2/out $2/in`
		if out, err := program(t, "sh", "-c", compare, "sh", name, dir).Output(); err != nil {
			t.Errorf("%s: %v: %s", name, err, out)
		}
	}
}
