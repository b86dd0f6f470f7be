package hostfile

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

func openJournal(t *testing.T) *journal.Journal {
	t.Helper()
	j, err := journal.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := j.Close(); err != nil {
			t.Error(err)
		}
	})
	return j
}

// TestDigests_ReadAFileOnce checks that a file is only read again after it was written to, even if
// the agent is restarted.
func TestDigests_ReadAFileOnce(t *testing.T) {
	j := openJournal(t)
	path := filepath.Join(t.TempDir(), "base.img")
	reads := 0
	fresh := func() *digests {
		d := newDigests(NewFiles(Rules{}, AnswerBudget), j, func(work func() error) error {
			reads++
			return work()
		})
		d.settled = 0
		return d
	}
	d := fresh()
	digest := func() string {
		t.Helper()
		f, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		got, err := d.of(t.Context(), f)
		if err != nil {
			t.Fatal(err)
		}
		return got.SHA256
	}
	write := func(content string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("abc")
	// FIPS 180-2, appendix B.1.
	const abc = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
	if got := digest(); got != abc || reads != 1 {
		t.Errorf("digest %s after %d reads, want %s after 1", got, reads, abc)
	}
	if got := digest(); got != abc || reads != 1 {
		t.Errorf("again: digest %s after %d reads, want no further one", got, reads)
	}
	d = fresh()
	if got := digest(); got != abc || reads != 1 {
		t.Errorf("after a restart: digest %s after %d reads, want no further one", got, reads)
	}
	fi, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	write("abd")
	if err := os.Chtimes(path, fi.ModTime(), fi.ModTime()); err != nil { // st_ctime cannot be set back
		t.Fatal(err)
	}
	if got := digest(); got == abc || reads != 2 {
		t.Errorf("after a write of the same length and time: digest %s after %d reads, want another one after 2", got, reads)
	}
	d.settled = time.Hour
	write("abe")
	digest()
	if digest(); reads != 4 {
		t.Errorf("a file that had just been written to was read %d times, want 2", reads-2)
	}
}

// TestImages_OtherContentIsRefused changes a base image. Neither a checkpoint nor a restart may
// accept other content, but both accept the same content in another file with other times.
func TestImages_OtherContentIsRefused(t *testing.T) {
	j, dir := openJournal(t), t.TempDir()
	if err := j.PutGuest(journal.Guest{Cluster: "c", Name: "g1"}); err != nil {
		t.Fatal(err)
	}
	reads := 0
	images := NewImages(NewFiles(Rules{Allowed: []string{"/"}}, AnswerBudget), j, func(work func() error) error {
		reads++
		return work()
	})
	images.digests.settled = 0
	base := filepath.Join(dir, "base.img")
	content := bytes.Repeat([]byte{7}, 1<<20)
	write := func(content []byte) {
		t.Helper()
		if err := os.WriteFile(base, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(content)
	top := makeImage(t, dir, "top.qcow2", "raw", base)
	disks := []*api.DiskSpec{{Name: "root", Path: top, Format: "qcow2", ReadOnly: true}}
	var then Bases
	files, err := images.Below(t.Context(), "c", "g1", disks, &then)
	if err != nil || len(files) != 2 || files[0].Path != top || files[1].Path != base || files[1].SizeBytes != 1<<20 {
		t.Fatalf("files %v, %v, want both images", files, err)
	}
	records, err := j.Guests()
	if err != nil || len(records[0].Bases) != 2 {
		t.Errorf("journal %+v, %v, want both images", records, err)
	}
	image := &api.GuestImage{Guest: "g1", Files: files}
	check := func() error {
		chain, err := images.files.OpenChain(t.Context(), top, qemu.QCOW2)
		if err != nil {
			t.Fatal(err)
		}
		defer images.files.CloseChain(chain)
		return images.Check(t.Context(), image, "root", chain)
	}
	if err := check(); err != nil {
		t.Errorf("the same files: %v", err)
	}
	other := bytes.Clone(content)
	other[4711]++
	for name, c := range map[string]struct {
		content []byte
		reads   int // a change of the size is noticed without reading
	}{"another byte": {other, 1}, "longer": {append(other, 0), 0}} {
		write(c.content)
		reads = 0
		if err := check(); fault.ClassOf(err) != fault.Mismatch || !strings.Contains(err.Error(), base) {
			t.Errorf("%s: %v, want class mismatch naming %s", name, err, base)
		}
		// A checkpoint with this base image could not be restarted.
		if _, err := images.Below(t.Context(), "c", "g1", disks, &then); fault.ClassOf(err) != fault.Mismatch || !strings.Contains(err.Error(), base) {
			t.Errorf("%s: checkpoint: %v, want class mismatch naming %s", name, err, base)
		}
		if reads != c.reads {
			t.Errorf("%s: the image was read %d times, want %d", name, reads, c.reads)
		}
	}
	write(content) // a copy, with another time
	if err := check(); err != nil {
		t.Errorf("restart from a copy with another time: %v", err)
	}
	if _, err := images.Below(t.Context(), "c", "g1", disks, &then); err != nil {
		t.Errorf("checkpoint on a copy with another time: %v", err)
	}
	if err := images.Check(t.Context(), &api.GuestImage{Guest: "g1"}, "root", nil); err != nil {
		t.Errorf("a checkpoint that lists no base images: %v, want no error", err)
	}
}
