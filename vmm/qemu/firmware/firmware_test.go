package firmware

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/vmm"
)

// diskWith returns a disk that has each text at its offset.
func diskWith(parts ...map[int]string) []byte {
	disk := make([]byte, 64<<10)
	for _, part := range parts {
		for offset, text := range part {
			copy(disk[offset:], text)
		}
	}
	return disk
}

var (
	signed = map[int]string{510: "\x55\xaa"}
	code   = map[int]string{0: "\xeb\x63\x90"}
	// gpt has 128 entries of 128 bytes from sector 2 on.
	gpt = map[int]string{450: "\xee", 512: "EFI PART", 584: "\x02", 592: "\x80", 596: "\x80"}
	esp = map[int]string{1024 + 14*128: espGUID}
	// torito has its catalog in sector 20.
	torito = map[int]string{17 * 2048: "\x00CD001\x01EL TORITO SPECIFICATION", 17*2048 + 0x47: "\x14"}
)

func TestExamine(t *testing.T) {
	for name, c := range map[string]struct {
		disk []byte
		cd   bool
		want Boots
	}{
		"empty":            {disk: diskWith()},
		"tiny":             {disk: []byte("text")},
		"no signature":     {disk: diskWith(code)},
		"boot sector":      {disk: diskWith(code, signed)[:512], want: Boots{BIOS: true}},
		"data on GPT":      {disk: diskWith(signed, gpt)},
		"UEFI on GPT":      {disk: diskWith(signed, gpt, esp), want: Boots{UEFI: true}},
		"UEFI on MBR":      {disk: diskWith(signed, map[int]string{466: "\xef"}), want: Boots{UEFI: true}},
		"both":             {disk: diskWith(code, signed, gpt, esp), want: Boots{BIOS: true, UEFI: true}},
		"absurd table":     {disk: diskWith(signed, gpt, esp, map[int]string{592: "\xff\xff\xff\xff"})},
		"data CD":          {disk: diskWith(code, signed), cd: true},
		"CD for UEFI":      {diskWith(torito, map[int]string{20 * 2048: "\x01\xef"}), true, Boots{UEFI: true}},
		"CD with sections": {diskWith(torito, map[int]string{40960: "\x01", 41024: "\x91\xef"}), true, Boots{true, true}},
	} {
		if got, err := Examine(bytes.NewReader(c.disk), c.cd); got != c.want || err != nil {
			t.Errorf("%s: %+v, %v; want %+v", name, got, err, c.want)
		}
	}
}

type failing struct{}

func (failing) ReadAt([]byte, int64) (int, error) { return 0, os.ErrClosed }

func TestExamine_ReportsErrors(t *testing.T) {
	for _, cd := range []bool{false, true} {
		if _, err := Examine(failing{}, cd); !errors.Is(err, os.ErrClosed) {
			t.Errorf("cd %t: %v", cd, err)
		}
	}
}

func FuzzExamine(f *testing.F) {
	f.Add(diskWith(signed, gpt, esp)[:4096], false)
	f.Fuzz(func(t *testing.T, disk []byte, cd bool) {
		if _, err := Examine(bytes.NewReader(disk), cd); err != nil {
			t.Error(err)
		}
	})
}

func TestFind(t *testing.T) {
	vendor, site := t.TempDir(), t.TempDir()
	write := func(path, text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	describe := func(name, format, feature string) string {
		image := filepath.Join(vendor, name+".fd")
		write(image, "flash")
		write(filepath.Join(vendor, name+".json"), fmt.Sprintf(`{"interface-types": ["uefi"], "features": [%q],
			"targets": [{"architecture": "x86_64", "machines": ["pc-q35-*"]}], "mapping": {"device": "flash",
			"executable": {"filename": %q, "format": %q}, "nvram-template": {"filename": %[2]q, "format": %[3]q}}}`,
			feature, image, format))
		return image
	}
	describe("10-secure", "raw", "requires-smm")
	describe("20-qcow2", "qcow2", "acpi-s3")
	describe("30-hidden", "raw", "acpi-s3")
	write(filepath.Join(site, "30-hidden.json"), "")
	want := Flash{Path: describe("40-plain", "raw", "acpi-s3"), Bytes: 5}
	if got, err := Find([]string{vendor, site}, "pc-q35-7.2"); got != (UEFI{want, want}) || err != nil {
		t.Errorf("found %+v, %v; want %+v", got, err, want)
	}
	if _, err := Find([]string{vendor, site}, "pc-i440fx-7.2"); !errors.Is(err, vmm.ErrUnsupported) {
		t.Errorf("another machine: %v", err)
	}

	// A bundle may lie anywhere, so it names its files relative to the description.
	description, err := os.ReadFile(filepath.Join(vendor, "40-plain.json"))
	write(filepath.Join(vendor, "40-plain.json"), strings.ReplaceAll(string(description), vendor+"/", ""))
	moved := filepath.Join(t.TempDir(), "[a]")
	if err := errors.Join(err, os.Symlink(vendor, moved)); err != nil {
		t.Fatal(err)
	}
	want.Path = filepath.Join(moved, "40-plain.fd")
	if got, err := Find([]string{moved, site}, "pc-q35-7.2"); got != (UEFI{want, want}) || err != nil {
		t.Errorf("with relative names, found %+v, %v; want %+v", got, err, want)
	}
}
