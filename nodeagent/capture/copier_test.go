package capture

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
)

// TestCopier_HoldsWhatTheFileHeld copies memory with and without Arm, and a disk with a hole at its
// end.
func TestCopier_HoldsWhatTheFileHeld(t *testing.T) {
	content := bytes.Repeat([]byte{7}, 4*pageBytes)
	hidden := Hidden{"it": extent.Of(extent.Extent{Off: pageBytes, Len: pageBytes})}
	want := bytes.Clone(content)
	clear(want[pageBytes : 2*pageBytes])
	for name, tc := range map[string]struct {
		file File
		arm  bool
	}{
		"memory":       {File{Size: 4 * pageBytes, Memory: true}, true},
		"not armed":    {File{Size: 4 * pageBytes, Memory: true}, false},
		"disk":         {File{Trim: true}, true},
		"part of file": {File{Offset: 0, Size: 4 * pageBytes}, true},
	} {
		t.Run(name, func(t *testing.T) {
			budget := NewBudget(1 << 20)
			tc.file.Name, tc.file.Path = "it", filepath.Join(t.TempDir(), "file")
			if err := os.WriteFile(tc.file.Path, content, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := os.Truncate(tc.file.Path, 1<<20); err != nil {
				t.Fatal(err)
			}
			c := budget.Copier(tc.file, func(context.Context, Object) error { return errors.New("it fits") })
			if tc.arm {
				if err := c.Arm(t.Context(), true); err != nil {
					t.Fatal(err)
				}
			}
			instant, err := c.Fix(t.Context(), time.Second, hidden)
			if err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(tc.file.Path, make([]byte, 1<<20), 0o600); err != nil { // the guest runs on and writes
				t.Fatal(err)
			}
			objects, err := instant.Open(t.Context())
			if err != nil || len(objects) != 1 || objects[0].Name != "it" || objects[0].Size() != int64(len(want)) {
				t.Fatalf("%v, %v, want one object of %d bytes", objects, err, len(want))
			}
			got := make([]byte, len(want))
			if _, err := objects[0].ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
				t.Errorf("the copy differs from the file's content at the instant: %v", err)
			}
			if err := errors.Join(instant.Whole(t.Context()), instant.Close(), c.Disarm(), c.Disarm()); err != nil {
				t.Error(err)
			}
			if budget.Free() != 1<<20 {
				t.Errorf("%d bytes of the budget are free, want all", budget.Free())
			}
		})
	}
}

func TestCopier_PreparesTheCopyOfAnonymousMemory(t *testing.T) {
	m := trackOwn(t, true)
	m.fill(0, 2*maxUnits, 1)
	r, budget := m.regions[0], NewBudget(ownBytes)
	c := budget.Copier(File{Name: "it", Path: r.file.Name(), Offset: r.base, Size: r.size, Memory: true}, nil)
	defer func() { check(t, c.Disarm()) }()
	if check(t, c.Arm(t.Context(), true)); budget.Free() > ownBytes-2*chunkBytes {
		t.Error("Arm has left it to the pause to get memory")
	}
	m.fill(3*maxUnits, 1, 2)
	instant, err := c.Fix(t.Context(), time.Second, Hidden{"it": extent.Of(extent.Extent{Len: pageBytes})})
	check(t, err)
	want, got := bytes.Clone(m.mem), make([]byte, ownBytes)
	clear(want[:pageBytes])
	m.fill(0, ownPages, 3)
	objects, err := instant.Open(t.Context())
	check(t, err)
	if _, err := objects[0].ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the copy differs from the memory at the instant: %v", err)
	}
}

// TestCopier_StoresWhatDoesNotFit checks that a file that does not fit into the budget is stored
// during the pause, and no object is left to be read.
func TestCopier_TakesNoBudgetForExcludedMemory(t *testing.T) {
	const size = 8 * pageBytes
	f := sparseFile(t, t.TempDir(), size, map[int64][]byte{0: bytes.Repeat([]byte{1}, size)})
	defer f.Close()
	budget := NewBudget(size)
	c := budget.Copier(File{Name: "ram0", Path: f.Name(), Size: size, Memory: true}, nil)
	c.Expect(Hidden{"ram0": extent.Of(extent.Extent{Len: size - pageBytes})})
	if err := c.Arm(t.Context(), false); err != nil || budget.Free() != size-pageBytes {
		t.Errorf("%v; %d of %d bytes are free, want all but a page", err, budget.Free(), size)
	}
	if err := c.buffer.Close(); err != nil {
		t.Error(err)
	}
}

func TestCopier_StoresWhatDoesNotFit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	content := bytes.Repeat([]byte{7}, 2*pageBytes)
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	var got []byte
	c := NewBudget(pageBytes).Copier(File{Name: "it", Path: path, Size: 2 * pageBytes, Memory: true}, func(_ context.Context, o Object) error {
		got = make([]byte, o.Size())
		_, err := o.ReadAt(got, 0)
		return err
	})
	if err := c.Arm(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	instant, err := c.Fix(t.Context(), time.Second, nil)
	if err != nil {
		t.Fatal(err)
	}
	if objects, err := instant.Open(t.Context()); err != nil || len(objects) != 0 || !bytes.Equal(got, content) {
		t.Errorf("%v, %v, %d bytes were stored during the pause, want all %d and no objects", objects, err, len(got), len(content))
	}
	if err := c.Disarm(); err != nil {
		t.Error(err)
	}
}

// TestCopier_EndsWithItsContext checks that Fix returns although the file hangs, and Disarm frees
// everything once the file answers.
func TestCopier_EndsWithItsContext(t *testing.T) {
	pipe := filepath.Join(t.TempDir(), "hangs")
	if err := unix.Mkfifo(pipe, 0o600); err != nil { // opening it waits for a writer
		t.Fatal(err)
	}
	c := NewBudget(1<<20).Copier(File{Name: "it", Path: pipe, Size: pageBytes, Memory: true}, nil)
	late := errors.New("too late")
	ctx, cancel := context.WithTimeoutCause(t.Context(), 20*time.Millisecond, late)
	defer cancel()
	if _, err := c.Fix(ctx, time.Second, nil); !errors.Is(err, late) {
		t.Errorf("fix: %v, want the cause of the context", err)
	}
	w, err := os.OpenFile(pipe, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	if err := c.Disarm(); err != nil {
		t.Error(err)
	}
}
