package lifecycle

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"fermata/imageio/extent"
	"fermata/nodeagent/guest"
	"fermata/protocol/api"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/vmmtest"
)

// TestHide_OfARestoredGuest checks that memory which the guest had registered stays excluded, and
// that these ranges and those in its specification are listed as zeroed.
func TestHide_OfARestoredGuest(t *testing.T) {
	const given, pageBytes = 0xc00000, 4096
	dir := t.TempDir()
	fake, err := vmmtest.NewFake(vmmtest.FakeConfig{
		Name: "g1", MemoryPath: filepath.Join(dir, "ram"), MemoryBytes: vmmtest.ProgramMemory, ConsolePath: filepath.Join(dir, "console"),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer fake.Crash()
	g := &guest.Guest{Cluster: "c", Machine: located{fake: fake}, Spec: &api.GuestSpec{
		Name: "g1", ExcludedMemory: []*api.MemoryRange{{Start: given, Bytes: 2 * pageBytes}},
	}}
	b := &builder{keeper: keeperOf(t), guest: g, image: &api.GuestImage{
		ExcludedMemory: []*api.MemoryRange{{Start: 0xe00000, Bytes: pageBytes}},
	}}
	registered, zeroed, err := b.hide(t.Context())
	if err != nil || len(registered) != 1 || len(zeroed) != 2 {
		t.Fatalf("registered %v, zeroed %v, %v; want one and two ranges", registered, zeroed, err)
	}
	if _, now := g.ExcludedMemory.Now(); now.Bytes() != pageBytes {
		t.Errorf("%d bytes are registered, want one page", now.Bytes())
	}
	b.image.ExcludedMemory[0].Bytes = 17
	if _, _, err := b.hide(t.Context()); err == nil {
		t.Error("a range in a manifest that is no whole page was accepted")
	}
	g.Spec.ExcludedMemory[0].Start = 1 << 40
	b.image = nil
	if _, _, err := b.hide(t.Context()); err == nil || !strings.Contains(err.Error(), vmm.ErrNotRAM.Error()) {
		t.Errorf("a specified range beyond the guest's memory: %v, want %v", err, vmm.ErrNotRAM)
	}
}

// TestDecodeSpec_OfAnEarlierAgent decodes a record with the old name of the field for excluded
// memory.
func TestDecodeSpec_OfAnEarlierAgent(t *testing.T) {
	spec, err := decodeSpec([]byte(`{"name":"g1","confidential":[{"start":"4096","bytes":"8192"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	if got := spec.GetExcludedMemory(); len(got) != 1 || got[0].GetStart() != 4096 || got[0].GetBytes() != 8192 {
		t.Errorf("excluded memory %v, want 8192 bytes at 4096", got)
	}
}

// located is a machine that can only locate memory.
type located struct {
	guest.Machine
	fake *vmmtest.Fake
}

func (l located) Locate(ctx context.Context, addresses extent.Set) ([]vmm.Part, error) {
	return l.fake.Locate(ctx, addresses)
}

func (located) State() qemu.State { return qemu.State{} }

// TestNoteLacked checks what the coordinator learns about memory blocks that a checkpoint lacks.
func TestNoteLacked(t *testing.T) {
	k := keeperOf(t)
	c, err := k.Host.Fence(t.Context(), "c", &api.Fence{Store: 1, Token: 1})
	if err != nil {
		t.Fatal(err)
	}
	many := make([]string, 5000)
	for i := range many {
		many[i] = fmt.Sprintf("block%d", i)
	}
	for name, tc := range map[string]struct {
		loaded            vmm.Loaded
		replaced, missing string // how the reported lists begin
		end               string // how the list of missing blocks ends
	}{
		"nothing":   {},
		"both":      {vmm.Loaded{Replaced: []string{"pc.bios by /b"}, Missing: []string{"vga.rom", "vga.vram"}}, "pc.bios by /b", "vga.rom, vga.vram", "vga.vram"},
		"no UTF-8":  {vmm.Loaded{Replaced: []string{"pc.bios by /\xff"}}, `pc.bios by /\xff`, "", ""},
		"very many": {vmm.Loaded{Missing: many}, "", "block0, block1, ", " more"},
	} {
		b := &builder{keeper: k, cluster: c, guest: &guest.Guest{Spec: &api.GuestSpec{Name: "g1"}, Machine: located{}}}
		b.noteLacked(tc.loaded)
		got := createdUpdate(b.guest)
		if got.GetFirmwareReplaced() != tc.replaced || !strings.HasPrefix(got.GetMemoryMissing(), tc.missing) ||
			!strings.HasSuffix(got.GetMemoryMissing(), tc.end) || len(got.GetMemoryMissing()) > 2*maxBlockList {
			t.Errorf("%s: %v, want %q replaced and %q...%q missing", name, got, tc.replaced, tc.missing, tc.end)
		}
	}
}
