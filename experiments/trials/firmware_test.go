package trials

import (
	"encoding/hex"
	"fmt"
	"image/png"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/experiments/labrun"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// drawingLoader is a boot sector that behaves like GRUB with a menu.
const drawingLoader = "" +
	"31c0 8ed0 bc007c" + // put the stack below the code
	"b81300 cd10" + // switch to 320 × 200 pixels
	"6800a0 07 31ff b90080 b80404 fc f3ab" + // fill the video memory with colour 4, red
	"b80102 680010 07 31db b90200 b600 cd13" + // read the second sector through the BIOS
	"baf803 b021 ee" + // print "!"
	"f4 ebfd" // halt

// writeDisk writes a raw disk with the signature of a boot sector, and each text at its offset.
func (r *rig) writeDisk(name string, parts map[int]string) string {
	r.Helper()
	disk := make([]byte, 1<<20)
	copy(disk[510:], "\x55\xaa")
	for offset, text := range parts {
		copy(disk[offset:], text)
	}
	path := filepath.Join(r.Dir, name)
	r.check(os.WriteFile(path, disk, 0o644))
	return path
}

func (r *rig) awaitOnConsole(guest, text string) {
	r.Helper()
	r.check(labrun.Poll(r.Context(), 2*stepBudget, text+" on the console of "+guest, func() (bool, error) {
		console, err := r.Console(r.Context(), r.cluster, guest, 0)
		return strings.Contains(string(console), text), err
	}))
}

func (r *rig) wantRedScreen(guest string) {
	r.Helper()
	path := filepath.Join(r.Dir, "screen.png")
	r.must(nil, "cluster", "screenshot", r.cluster, guest, path)
	f, err := os.Open(path)
	r.check(err)
	picture, err := png.Decode(f)
	r.check(err)
	r.check(f.Close())
	if red, green, _, _ := picture.At(100, 100).RGBA(); red < 0x8000 || green != 0 {
		r.Errorf("the screen of %s has the colour %v, want red", guest, picture.At(100, 100))
	}
}

func TestFirmware_BootsDisksAsTheyAre(t *testing.T) {
	mustrun.Need(t, mustrun.OVMF)
	r := newRig(t, 2)
	r.start()
	code, err := hex.DecodeString(strings.ReplaceAll(drawingLoader, " ", ""))
	r.check(err)
	r.must(nil, "image", "add", "uefi", r.writeDisk("uefi", map[int]string{450: "\xef"}))
	file := filepath.Join(r.Dir, "cluster.yaml")
	r.check(os.WriteFile(file, fmt.Appendf(nil, `name: %s
defaults: {memory: 16MiB, accel: tcg}
guests:
  - {name: draws, cloud_init: true, disks: [{name: d, path: %s, format: raw}]}
  - {name: uefi, memory: 64MiB, disks: [{name: d, image: uefi}]}
  - {name: wrong, firmware: bios, display: false, disks: [{name: d, path: %s/uefi, format: raw, read_only: true}]}
`, r.cluster, r.writeDisk("draws", map[int]string{0: string(code)}), r.Dir), 0o644))
	r.must(nil, "cluster", "create", "-f", file)
	var said strings.Builder
	r.check(r.Command(t.Context(), &said, &struct{}{}, "cluster", "start", r.cluster, "-o", "json"))
	const why = "nothing to boot: its disks are for UEFI"
	if !strings.Contains(said.String(), "guest wrong: "+why) || strings.Count(said.String(), "nothing to boot") != 1 {
		t.Errorf("start said: %s", &said)
	}
	r.awaitOnConsole("wrong", why)
	r.awaitOnConsole("draws", "!")
	r.wantRedScreen("draws")
	r.refused(fault.Invalid, []string{"has no display"}, "cluster", "screenshot", r.cluster, "wrong", "-")
	r.refused(fault.Exists, []string{"no PNG file"}, "cluster", "screenshot", r.cluster, "draws", file)

	r.checkpoint()
	r.must(nil, "cluster", "stop", r.cluster)
	r.must(nil, "restart", r.cluster, "--on", "draws=n2,uefi=n1,wrong=n1")
	r.wantRedScreen("draws")
	r.awaitOnConsole("uefi", "BdsDxe") // the firmware runs on, and reports that the partition is empty
}
