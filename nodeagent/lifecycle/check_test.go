package lifecycle

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/nodeagent/hostfile"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// The files and the firmware of a boot are the node's own, so the check must refuse them while another node can be
// chosen.
func TestCheck_FindsWhatABootLacks(t *testing.T) {
	k, dir := keeperOf(t), t.TempDir()
	k.Files = hostfile.NewFiles(hostfile.Rules{Allowed: []string{"/"}}, time.Minute)
	k.Images = hostfile.NewImages(k.Files, k.Host.Journal, func(work func() error) error { return work() })
	file := func(name string, content []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	disk := func(path string) []*api.DiskSpec {
		return []*api.DiskSpec{{Name: "root", Path: path, Format: "raw", ReadOnly: true}}
	}
	page := file("page", []byte("<!DOCTYPE html><html><body>404</body></html>"))
	sectors := make([]byte, 4096)
	sectors[446+4], sectors[510], sectors[511] = 0xef, 0x55, 0xaa // a system partition, and no boot code
	for want, spec := range map[string]*api.GuestSpec{
		"kernel: " + page:             {Kernel: page},
		"disk root: " + page:          {Disks: disk(page)},
		"no UEFI firmware for asked":  {Machine: "asked", Firmware: api.FirmwareUEFI},
		"no UEFI firmware for needed": {Machine: "needed", Disks: disk(file("efi", sectors))},
	} {
		spec.Name = "g1"
		room := &space{state: &fileSystem{}, memory: &fileSystem{}}
		err := launched{}.check(t.Context(), &guestCheck{keeper: k, cluster: "c", spec: spec, space: room})
		if fault.ClassOf(err) != fault.Invalid || !strings.Contains(err.Error(), want) {
			t.Errorf("%v (%v), want class invalid and %q", err, fault.ClassOf(err), want)
		}
	}
}
