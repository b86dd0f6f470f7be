package hostfile

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

// TestReopen_BeforeTheImageIsIdentified has only the metadata from the guest's launch to go by.
func TestReopen_BeforeTheImageIsIdentified(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	path := filepath.Join(dir, "base")
	j, err := journal.Open(t.TempDir())
	if err := errors.Join(err, os.WriteFile(path, []byte("one"), 0o600)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = j.Close() }) // nobody reads it again
	files := NewFiles(Rules{Allowed: []string{dir}}, AnswerBudget)
	m := NewImages(files, j, func(work func() error) error { return work() })
	spec := &api.GuestSpec{Name: "g1", Disks: []*api.DiskSpec{{Name: "d", Path: path, Format: "raw"}}}
	used, err := files.OpenChain(ctx, path, qemu.Raw)
	if err != nil {
		t.Fatal(err)
	}
	defer files.CloseChain(used)
	used.Shared.Device++ // it has been mounted again
	var bases Bases
	bases.Use([]qemu.Disk{{Name: "d", Backing: used}})
	same, err := m.Reopen(ctx, "c", spec, "d", &bases)
	if err != nil {
		t.Errorf("the same file: %v", err)
	}
	m.Close(same)

	if err := errors.Join(os.WriteFile(path+".new", []byte("two"), 0o600), os.Rename(path+".new", path)); err != nil {
		t.Fatal(err)
	}
	if err := m.Learn(ctx, "c", spec, &bases); fault.ClassOf(err) != fault.Mismatch {
		t.Errorf("identify another file: %v, want a mismatch", err)
	}
	if _, err := m.Reopen(ctx, "c", spec, "d", &bases); fault.ClassOf(err) != fault.Mismatch {
		t.Errorf("open another file: %v, want a mismatch", err)
	}
}

func TestJudge_TellsAChangedFileFromAReplacedOne(t *testing.T) {
	was, differs := qemu.Stamp{Device: 1, Inode: 7, Size: 9}, replaced("base")
	overwritten, moved, remounted := was, was, was
	overwritten.ModifiedNS, moved.Inode, remounted.Device, remounted.Inode = 1, 8, 2, 8
	if err := judge(syscall.EIO, &was, &overwritten); fault.ClassOf(err) != fault.Mismatch {
		t.Errorf("a file that has been written, and cannot be read: %v", err)
	}
	for is, want := range map[qemu.Stamp]bool{overwritten: false, moved: true, remounted: false} {
		if err := judge(differs, &was, &is); errors.Is(err, ErrOtherFile) != want || fault.ClassOf(err) != fault.Mismatch {
			t.Errorf("%+v: %v", is, err)
		}
	}
}
