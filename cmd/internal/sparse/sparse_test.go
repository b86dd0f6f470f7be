package sparse

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"fermata/cmd/internal/shell/shelltest"
	"fermata/imageio/extent"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestInGuest_FindsHolesWithEitherInterpreter(t *testing.T) {
	const size = 10<<30 + 5
	home := t.TempDir()
	f, err := os.Create(filepath.Join(home, "a b"))
	must(t, err)
	for _, at := range []int64{0, 1<<30 + 7, size - 1} {
		_, err = f.WriteAt([]byte{1}, at)
		must(t, err)
	}
	must(t, f.Close())
	exact := extent.Of(extent.Extent{Len: Block}, extent.Extent{Off: 1 << 30, Len: Block},
		extent.Extent{Off: 10 << 30, Len: 5})
	for interpreter, want := range map[string]extent.Set{"perl": exact, "python3": exact, "true": Whole(size).Data} {
		guest := shelltest.Guest{Home: home, Path: shelltest.BusyBox(t)}
		program, err := exec.LookPath("/usr/bin/" + interpreter)
		must(t, err)
		if err := os.Symlink(program, filepath.Join(guest.Path, interpreter)); !errors.Is(err, os.ErrExist) {
			must(t, err)
		}
		got, err := InGuest(t.Context(), guest, "./a b")
		if err != nil || got.Size != size || !got.Data.Equal(want) {
			t.Errorf("with %s: %v, %v; want %v", interpreter, got, err, want)
		}
	}
}

func TestWriter_LeavesOutPagesOfZeros(t *testing.T) {
	want := make([]byte, 1<<20+100)
	want[5], want[2*page-1], want[2*page], want[1<<19] = 1, 2, 3, 4
	for _, piece := range []int{1000, page, len(want)} {
		f, err := os.Create(filepath.Join(t.TempDir(), "f"))
		must(t, err)
		for at := 0; at < len(want); at += piece {
			p := want[at:min(at+piece, len(want))]
			if n, err := (Writer{f}).WriteAt(p, int64(at)); n != len(p) || err != nil {
				t.Fatalf("wrote %d of %d bytes: %v", n, len(p), err)
			}
		}
		var stat syscall.Stat_t
		must(t, errors.Join(f.Truncate(int64(len(want))), f.Close(), syscall.Stat(f.Name(), &stat)))
		got, err := os.ReadFile(f.Name())
		if err != nil || !bytes.Equal(got, want) || stat.Blocks*512 > 1<<18 {
			t.Errorf("in pieces of %d: equal is %t, %d blocks, %v", piece, bytes.Equal(got, want), stat.Blocks, err)
		}
	}
}
