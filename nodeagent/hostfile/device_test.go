package hostfile

import (
	"os"
	"path/filepath"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

func TestImages_ReadADeviceOncePerRequest(t *testing.T) {
	file := filepath.Join(t.TempDir(), "base")
	if err := os.WriteFile(file, make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	device := mustrun.LoopDevice(t, file)
	files, reads := NewFiles(Rules{Allowed: []string{device}}, AnswerBudget), 0
	m := NewImages(files, openJournal(t), func(work func() error) error {
		reads++
		return work()
	})
	disks := []*api.DiskSpec{{Name: "a", Path: device, Format: "raw"}, {Name: "b", Path: device, Format: "raw"}}
	identify := func(known []*api.BaseFile, want int) []*api.BaseFile {
		t.Helper()
		m.ForgetDevices()
		found, err := m.identify(t.Context(), disks, known, nil)
		if err != nil || reads != want || found[1].SizeBytes != 1<<20 {
			t.Fatalf("%v, %v after %d reads, want 1 MiB after %d", found, err, reads, want)
		}
		return found
	}
	identify(identify(nil, 1), 1) // a checkpoint reads nothing
	identify(nil, 2)
	if _, err := files.Size(t.Context(), device); fault.ClassOf(err) != fault.Invalid {
		t.Errorf("a device as a kernel: %v, want class invalid", err)
	}
}

// The journal has no record of this guest, so a write would fail.
func TestBelow_RecordsNothingWithoutFiles(t *testing.T) {
	m := NewImages(NewFiles(Rules{}, AnswerBudget), openJournal(t), nil)
	if files, err := m.Below(t.Context(), "c", "g", []*api.DiskSpec{{Name: "empty", SizeBytes: 1 << 20}}, &Bases{}); err != nil || files != nil {
		t.Errorf("base images of an empty disk: %v, %v, want none", files, err)
	}
}
