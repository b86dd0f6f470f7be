package hostfile

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"testing"

	"fermata/imageio/basefile"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

// holding is a guest whose base image is open in this process, as it would be in QEMU.
type holding struct {
	Holder
	images       *Images
	dir, outside string // only dir is allowed
	base         basefile.File
}

func newHolding(t *testing.T, identified bool) holding {
	h := holding{dir: t.TempDir(), outside: t.TempDir()}
	h.images, h.base = imagesOn(t, Rules{Allowed: []string{h.dir}}), filled(t, h.dir+"/old/base", 1)
	h.Holder = Holder{Cluster: "c", Bases: new(Bases), PID: os.Getpid(), Spec: &api.GuestSpec{
		Name: "g1", Disks: []*api.DiskSpec{{Name: "root", Path: h.base.Path, Format: "raw"}},
	}}
	chain, err := h.images.files.OpenChain(t.Context(), h.base.Path, qemu.Raw)
	t.Cleanup(func() { h.images.Close(chain) })
	h.Bases.Use([]qemu.Disk{{Name: "root", Backing: chain}})
	if err == nil && identified {
		err = h.images.Learn(t.Context(), "c", h.Spec, h.Bases)
	}
	if err != nil {
		t.Fatal(err)
	}
	return h
}

func TestLocate(t *testing.T) {
	other := bytes.Repeat([]byte{2}, 16<<12)
	rename := func(h holding) error { return os.Rename(h.dir+"/old", h.dir+"/new") }
	remove := func(h holding) error { return os.Remove(h.base.Path) }
	write := func(h holding) error { return os.WriteFile(h.base.Path, other, 0o600) }
	keep := func(h holding) error { return os.Link(h.base.Path, h.dir+"/kept") }
	copyIt := func(h holding) error { return os.WriteFile(h.dir+"/copy", bytes.Repeat([]byte{1}, 16<<12), 0o600) }
	hide := func(h holding) error { return os.Rename(h.base.Path, h.outside+"/base") }
	spoil := func(h holding) error { return os.WriteFile(h.outside+"/base", other[1:], 0o600) }
	type steps []func(holding) error
	for name, tc := range map[string]struct {
		steps        steps
		unidentified bool
		poweredOff   bool
		found        string // below the allowed directory
		refused      bool
	}{
		"renamed":                    {steps: steps{rename}, found: "/new/base"},
		"renamed before it was read": {steps: steps{rename}, unidentified: true, found: "/new/base"},
		"renamed after power-off":    {steps: steps{rename}, poweredOff: true, found: "/new/base"},
		"copied and deleted":         {steps: steps{copyIt, remove}, found: "/copy"},
		"replaced, but kept":         {steps: steps{keep, remove, write}, found: "/kept"},
		"replaced":                   {steps: steps{remove, write}},
		"deleted":                    {steps: steps{remove}},
		"deleted before it was read": {steps: steps{remove}, unidentified: true},
		"moved out of reach":         {steps: steps{hide}},
		"changed":                    {steps: steps{copyIt, write}, refused: true},
		"changed after power-off":    {steps: steps{copyIt, write}, poweredOff: true, refused: true},
		"changed and renamed":        {steps: steps{copyIt, write, rename}, refused: true},
		"moved and changed":          {steps: steps{copyIt, hide, spoil}, refused: true},
		"changed before it was read": {steps: steps{hide, spoil}, unidentified: true, refused: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHolding(t, !tc.unidentified)
			for _, step := range tc.steps {
				if err := step(h); err != nil {
					t.Fatal(err)
				}
			}
			if tc.poweredOff {
				h.PID = 0
			}
			l, err := h.images.Locate(t.Context(), h.Holder)
			if tc.refused {
				if err == nil || !tc.unidentified && fault.ClassOf(err) != fault.Mismatch {
					t.Fatalf("%+v, %v; want a refusal", l, err)
				}
				return
			}
			if err != nil || len(l.Files) != 1 || !bytes.Equal(l.Files[0].Sha256, h.base.SHA256[:]) {
				t.Fatalf("%+v, %v; want the content that the guest has", l, err)
			}
			if tc.found == "" {
				h.wantNeed(t, l)
			} else if l.Lack != nil || l.Files[0].Path != h.dir+tc.found {
				t.Errorf("%+v, want it found at %s", l, tc.found)
			}
		})
	}
}

func TestLocate_LooksAtThePathOfTheSpecification(t *testing.T) {
	h := newHolding(t, true)
	h.images = imagesOn(t, Rules{Allowed: []string{"/"}}) // which is not searched
	h.Spec.Disks[0].Path = filled(t, h.outside+"/far/away/base", 1).Path
	if err := os.Remove(h.base.Path); err != nil {
		t.Fatal(err)
	}
	if l, err := h.images.Locate(t.Context(), h.Holder); err != nil || l.Lack != nil {
		t.Errorf("%+v, %v; want the file to be found", l, err)
	}
}

// wantNeed follows the advice about a file that is lacking.
func (h holding) wantNeed(t *testing.T, l Located) {
	if l.Lack == nil || len(l.Needs) != 1 || !strings.Contains(l.Needs[0], h.base.Path) {
		t.Fatalf("%+v, want to hear what a restart needs", l)
	}
	_, from, _ := strings.Cut(l.Needs[0], "copy from ")
	from, _, _ = strings.Cut(from, " ")
	content, err := os.ReadFile(from)
	if err := errors.Join(err, os.WriteFile(h.dir+"/saved", content, 0o600)); err != nil {
		t.Fatal(err)
	}
	chain, err := h.images.OpenDisk(t.Context(), &api.GuestImage{Files: l.Files}, h.Spec.Disks[0], nil)
	if h.images.Close(chain); err != nil {
		t.Errorf("a restart with the copy: %v", err)
	}
}
