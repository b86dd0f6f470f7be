package injector_test

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// flip flips a bit after some tenths of a pack's data, which end where the footer says that the trailer begins.
func (r *rig) flip(pack string, tenths uint64) {
	path := filepath.Join(r.dir, "repository", "packs", pack[:2], pack+".pack")
	data, err := os.ReadFile(path)
	r.must(err)
	data[binary.LittleEndian.Uint64(data[len(data)-48:])*tenths/10] ^= 1
	r.must(os.WriteFile(path, data, 0o600))
}

// After a final round every guest gets a new QEMU. The check before that must read what a new one needs, even if a
// fault's pause makes a guest look as if it could be kept.
func TestPause_DoesNotShortenTheCheckAfterAFinalRound(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.bootPair()
	r.inject("pause guests=busy,idle for=1h")
	image := r.round(&api.PrepareRoundRequest{
		Mode: api.CaptureMode_CAPTURE_MODE_LIVE, Cut: api.Cut_CUT_BARRIER, SkewBudgetMs: 30_000, StayMs: 600_000,
	})
	check := &api.CheckGuestsRequest{
		ReadData: true, ReadOnce: true,
		Create: &api.CreateGuestsRequest{
			Fence: r.fence, Cluster: r.cluster, Epoch: r.epoch + 1, Guests: r.guests, Images: image.GetGuests(),
			Packs: image.GetPacks(), Memory: api.MemoryLoading_MEMORY_LOADING_LAZY, InPlace: true,
		},
	}
	for tenths := uint64(1); tenths < 10; tenths++ {
		r.flip(image.GetPacks()[0], tenths)
		stream, err := r.node.CheckGuests(t.Context(), check)
		for err == nil {
			_, err = stream.Recv()
		}
		if fault.ClassOf(err) != fault.Corrupt {
			t.Fatalf("with damage after %d tenths of the pack, the check has ended with %v", tenths, err)
		}
		r.flip(image.GetPacks()[0], tenths)
	}
}
