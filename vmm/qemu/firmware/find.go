package firmware

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"

	"fermata/internal/bundled"
	"fermata/vmm"
)

// Flash is one of the two flash chips of a machine with UEFI.
type Flash struct {
	// Path is the file with its first content, which is never written. It is empty for a restored machine, whose
	// device state has the content.
	Path  string `json:"path,omitempty"`
	Bytes int64  `json:"bytes"`
}

// UEFI is the firmware of one machine. The zero value stands for BIOS.
type UEFI struct {
	Code      Flash `json:"code"`
	Variables Flash `json:"variables"`
}

// Directories returns where distributions and administrators describe firmware. A file in a later directory
// replaces one of the same name in an earlier one (docs/interop/firmware.json in QEMU). A bundle takes the
// place of the distribution.
func Directories() []string {
	return []string{cmp.Or(bundled.UEFI.Path(), "/usr/share/qemu/firmware"), "/etc/qemu/firmware"}
}

// descriptor is the part of QEMU's description of a firmware that Find needs.
type descriptor struct {
	Interfaces []string `json:"interface-types"`
	Mapping    struct {
		Device   string `json:"device"`
		Code     image  `json:"executable"`
		Template image  `json:"nvram-template"`
	} `json:"mapping"`
	Targets  []target `json:"targets"`
	Features []string `json:"features"`
}

type image struct {
	Filename string `json:"filename"`
	Format   string `json:"format"`
}

type target struct {
	Architecture string   `json:"architecture"`
	Machines     []string `json:"machines"`
}

// Find returns the first UEFI firmware in dirs that suits a machine type. It leaves out those for Secure Boot, which
// refuse unsigned loaders.
//
// On error: vmm.ErrUnsupported.
func Find(dirs []string, machine string) (UEFI, error) {
	files := map[string]string{}
	for _, dir := range dirs {
		found, _ := fs.Glob(os.DirFS(dir), "*.json") // fails only for a wrong pattern
		for _, name := range found {
			files[name] = filepath.Join(dir, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		var d descriptor
		text, err := os.ReadFile(files[name])
		if err != nil || json.Unmarshal(text, &d) != nil || !d.suits(machine) { // an empty file hides a firmware
			continue
		}
		dir := filepath.Dir(files[name])
		u := UEFI{Code: d.Mapping.Code.flash(dir), Variables: d.Mapping.Template.flash(dir)}
		if u.Code.Bytes > 0 && u.Variables.Bytes > 0 {
			return u, nil
		}
	}
	return UEFI{}, fmt.Errorf("%w: no UEFI firmware for %s is installed; install the package ovmf or edk2-ovmf",
		vmm.ErrUnsupported, machine)
}

func (d descriptor) suits(machine string) bool {
	matches := func(pattern string) bool {
		ok, _ := path.Match(pattern, machine) // a wrong pattern matches nothing
		return ok
	}
	return slices.Contains(d.Interfaces, "uefi") && d.Mapping.Device == "flash" &&
		!slices.Contains(d.Features, "requires-smm") && !slices.Contains(d.Features, "enrolled-keys") &&
		slices.ContainsFunc(d.Targets, func(t target) bool {
			return t.Architecture == "x86_64" && slices.ContainsFunc(t.Machines, matches)
		})
}

// flash returns the zero value unless the image is a raw file. A relative name, as in a bundle, is one in dir.
func (i image) flash(dir string) Flash {
	if i.Filename != "" && !filepath.IsAbs(i.Filename) {
		i.Filename = filepath.Join(dir, i.Filename)
	}
	info, err := os.Stat(i.Filename)
	if err != nil || i.Format != "raw" {
		return Flash{}
	}
	return Flash{Path: i.Filename, Bytes: info.Size()}
}
