package trials

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"strings"
	"testing"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
	"fermata/protocol/guestport"
)

// secretWords counts the words of the guests' secret in each guest's images of a checkpoint.
func (r *rig) secretWords(checkpointID string) map[string]int {
	r.Helper()
	words := map[uint64]bool{}
	for i := range uint64(r.app.Secret.Pages * 512) {
		words[guests.SecretWord(i)] = true
	}
	found := map[string]int{}
	r.eachImage(checkpointID, func(guest string, _ manifest.Kind, data []byte) {
		for ; len(data) >= 8; data = data[8:] {
			if words[binary.LittleEndian.Uint64(data)] {
				found[guest]++
			}
		}
	})
	return found
}

// registers is how many words of the secret may be elsewhere in an image: in the processor's
// registers or on the kernel's stack, while the program reads them.
const registers = 16

// TestLong_ExcludedMemory_IsInNoCheckpoint runs two guests that hold the same secret. The first
// excludes it from checkpoints with fermata-guest. The second does not, and so shows that the
// search finds the secret. It takes about 1 minute.
func TestLong_ExcludedMemory_IsInNoCheckpoint(t *testing.T) {
	r := newTierRig(t, 2, 512)
	r.app.Work = guests.RunSecret
	r.app.Secret = guests.Secret{Pages: 8, Told: true}
	r.imageFiles = guests.ImageFiles
	r.extra = "  guest_tool: true\n"
	r.start()
	told, silent := guests.Name(1), guests.Name(2)
	r.must(nil, "cluster", "create", "-f", r.spec(func(s string) string {
		at := strings.LastIndex(s, "fermata.secret=8,1")
		return s[:at] + "fermata.secret=8,0" + s[at+len("fermata.secret=8,0"):]
	}))
	r.must(nil, "cluster", "start", r.cluster, "--on", "g1=n1,g2=n2")
	// await waits until each guest has printed a line for which is returns true.
	await := func(what string, is func(guest string, line any) bool) {
		t.Helper()
		err := r.consoles().Await(t.Context(), bootBudget, what, func(all map[string][]byte) (bool, error) {
			for name, console := range all {
				said := false
				labrun.Each(console, func(l guests.Line) { said = said || is(name, l.Body) })
				if !said {
					return false, nil
				}
			}
			return true, nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	await("the secrets", func(guest string, line any) bool {
		s, ok := line.(guests.SecretStart)
		if ok && (s.Status == 0) != (guest == told) {
			t.Fatalf("guest %s: fermata-guest ended with status %d", guest, s.Status)
		}
		return ok
	})
	var last checkpoint
	for _, mode := range []string{"live", "live", "stop"} {
		last = r.checkpoint("--mode", mode)
		if found := r.secretWords(last.ID); found[told] > registers || found[silent] < r.app.Secret.Pages*512 {
			t.Errorf("%s (mode %s): words of the secret by guest: %v", last.ID, mode, found)
		}
	}
	// Each tier has all pages of both guests, and the packs of two nodes share nothing.
	r.taken(api.LevelTransient, "checkpoint", "--transient", "--full")
	var sample []byte
	for i := range uint64(2 * registers) {
		sample = binary.LittleEndian.AppendUint64(sample, guests.SecretWord(1024+i))
	}
	if copies := bytes.Count(r.tierContents("n1"), sample); copies != 1 {
		t.Errorf("the secret is %d times in a tier, want only that of %s", copies, silent)
	}
	last.ID = r.transient()
	r.must(nil, "rollback", r.cluster, "--from", last.ID)
	r.ticking(stepBudget)
	// The excluded memory is zero after a restart, and the guest is told so.
	await("word of the restart", func(guest string, line any) bool {
		switch l := line.(type) {
		case guests.SecretState:
			if guest != told || l.State != "zero" {
				t.Fatalf("guest %s: the secret is %s", guest, l.State)
			}
		case guests.Restarted:
			var reply guestport.Reply
			if err := json.Unmarshal([]byte(l.Told), &reply); err != nil {
				t.Fatal(err)
			}
			var bytes uint64
			for _, z := range reply.Zeroed {
				bytes += z.Bytes
			}
			if reply.Since < 2 || bytes != uint64(r.app.Secret.Pages)*guestport.PageBytes || len(reply.Ranges) != len(reply.Zeroed) {
				t.Fatalf("fermata-guest reports a restart with %s, want all excluded pages zeroed", l.Told)
			}
			return true
		}
		return guest == silent
	})
	if found := r.secretWords(r.drain()); found[told] > registers || found[silent] < r.app.Secret.Pages*512 {
		t.Errorf("after a drain: words of the secret by guest: %v", found)
	}
	again := r.checkpoint()
	if found := r.secretWords(again.ID); found[told] > registers || found[silent] < r.app.Secret.Pages*512 {
		t.Errorf("after a restart: words of the secret by guest: %v", found)
	}
}
