package repo

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"fermata/imageio/vfs/faultfs"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// writing returns a function that writes text.
func writing(text string) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := io.WriteString(w, text)
		return err
	}
}

func wantFile(t *testing.T, path, want string) {
	t.Helper()
	got, err := os.ReadFile(path)
	if err != nil || string(got) != want {
		t.Errorf("%s contains %q (%v), want %q", path, got, err, want)
	}
	names, err := os.ReadDir(filepath.Dir(path))
	if err != nil || len(names) != 1 {
		t.Errorf("its directory contains %v (%v), want this file only", names, err)
	}
}

// TestWriteWhole_AfterAKill: an export that is killed leaves a .part file behind. The next
// export reuses that file, even if it is longer than the new content.
func TestWriteWhole_AfterAKill(t *testing.T) {
	if os.Getenv("FERMATA_TEST_WRITE") != "" {
		err := writeWhole(os.Getenv("FERMATA_TEST_WRITE"), func(w io.Writer) error {
			if _, err := io.WriteString(w, strings.Repeat("of the dead ", 1000)); err != nil {
				return err
			}
			fmt.Println("writes")
			_, err := io.Copy(io.Discard, os.Stdin) // until it is killed
			return err
		})
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "export")
	killed := exec.Command(os.Args[0], "-test.run", "^TestWriteWhole_AfterAKill$")
	killed.Env = append(os.Environ(), "FERMATA_TEST_WRITE="+path)
	out, err := killed.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	in, err := killed.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	if err := killed.Start(); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, len("writes"))
	_, rerr := io.ReadFull(out, buf)
	// While the first export is running, a second one is refused.
	if err := writeWhole(path, writing("other")); fault.ClassOf(err) != fault.Busy {
		t.Errorf("second export to the same file: %v, want class busy", err)
	}
	_ = killed.Process.Kill()
	_ = killed.Wait() // reports that it was killed
	if rerr != nil || string(buf) != "writes" {
		t.Fatalf("%q, %v", buf, rerr)
	}
	if _, err := os.Stat(path + ".part"); err != nil {
		t.Fatal(err)
	}
	if err := writeWhole(path, writing("whole")); err != nil {
		t.Fatal(err)
	}
	wantFile(t, path, "whole")
	// An existing file is never replaced, and the error comes before any data is written.
	err = writeWhole(path, func(io.Writer) error { t.Error("data was written although the file exists"); return nil })
	if fault.ClassOf(err) != fault.Exists || !strings.Contains(err.Error(), "choose another name") {
		t.Errorf("export to an existing file: %v, want class exists with a way out", err)
	}
}

// TestWriteWhole_FailsAndLeavesNothing: a failed export leaves no file, so it can be repeated.
func TestWriteWhole_FailsAndLeavesNothing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "export")
	broken := errors.New("broken")
	if err := writeWhole(path, func(w io.Writer) error { _, _ = w.Write([]byte("half")); return broken }); !errors.Is(err, broken) {
		t.Fatal(err)
	}
	if err := writeWhole(path, writing("whole")); err != nil {
		t.Fatal(err)
	}
	wantFile(t, path, "whole")
}

// TestWriteWhole_WithoutHardLinks: file systems of removable disks, such as FAT, often have no
// hard links.
func TestWriteWhole_WithoutHardLinks(t *testing.T) {
	mustrun.Need(t, mustrun.FUSE)
	for _, errno := range []syscall.Errno{syscall.EPERM, syscall.EOPNOTSUPP} {
		f, dir := faultfs.Temp(t)
		f.Rule(func(op faultfs.Op, _ string) faultfs.Fault {
			if op == faultfs.Link {
				return faultfs.Fault{Errno: errno}
			}
			return faultfs.Fault{}
		})
		path := filepath.Join(dir, "export")
		if err := writeWhole(path, writing("whole")); err != nil {
			t.Fatal(err)
		}
		wantFile(t, path, "whole")
	}
}

// TestWriteWhole_AfterAKillAtTheEnd: the .part file is a second name of an export that somebody has moved away.
func TestWriteWhole_AfterAKillAtTheEnd(t *testing.T) {
	path, moved := filepath.Join(t.TempDir(), "export"), filepath.Join(t.TempDir(), "moved")
	if err := errors.Join(os.WriteFile(moved, []byte("first"), 0o600), os.Link(moved, path+".part")); err != nil {
		t.Fatal(err)
	}
	if err := writeWhole(path, writing("second")); err != nil {
		t.Fatal(err)
	}
	wantFile(t, path, "second")
	wantFile(t, moved, "first")
}

func TestOpenPart_WritesIntoNoFileThatItFinds(t *testing.T) {
	temp := filepath.Join(t.TempDir(), "export.part")
	if err := errors.Join(os.WriteFile(temp, nil, 0o600), os.Chmod(temp, 0o666)); err != nil {
		t.Fatal(err)
	}
	f, err := openPart(temp)
	if err != nil {
		t.Fatal(err)
	}
	info, err := f.Stat()
	if err := errors.Join(err, f.Close()); err != nil || info.Mode() != 0o600 {
		t.Errorf("%v, %v; want a private file", info, err)
	}
}

// On some file systems, the lock of one machine is none for another.
func TestWriteWhole_PublishesNoFileOfAnotherCommand(t *testing.T) {
	path := filepath.Join(t.TempDir(), "export")
	err := writeWhole(path, func(io.Writer) error {
		return errors.Join(os.Remove(path+".part"), os.WriteFile(path+".part", []byte("half"), 0o600))
	})
	if _, absent := os.Lstat(path); fault.ClassOf(err) != fault.Busy || absent == nil {
		t.Errorf("%v; want class busy, and no export", err)
	}
}
