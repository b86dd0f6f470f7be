package nodes

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"fermata/experiments/guests"
	"fermata/imageio/repository"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

// TestAgent_ReportsWhatAnOldCheckpointLacked restores a guest from a device state without firmware.
// The agent must report that to the coordinator, also when the coordinator repeats the request
// after the agent was restarted.
func TestAgent_ReportsWhatAnOldCheckpointLacked(t *testing.T) {
	r := newRig(t, "n1")
	n := r.nodes["n1"]
	n.cfg.DestroyOn = nil
	r.stop("n1")
	r.start("n1")
	r.create(1, map[int]string{1: "n1"}, nil, nil)
	images, packs, _ := r.checkpoint(2)
	r.destroy()

	image := images[guests.Name(1)]
	i := slices.IndexFunc(image.Objects, func(o *api.ImageObject) bool { return o.Kind == storage.KindDevices })
	old, more := r.putObject(storage.KindDevices, storage.KindDevices, withoutFirmware(r.readObject(image.Objects[i], packs)))
	image.Objects[i] = old
	req := &api.CreateGuestsRequest{
		Fence: r.fence, Cluster: "c", Epoch: 3, Packs: append(packs, more...), Guests: []*api.GuestSpec{r.spec(1)}, Images: []*api.GuestImage{image},
	}
	first := r.created(n, req)
	if !strings.HasPrefix(first.FirmwareReplaced, "pc.bios by /") || first.MemoryMissing != "" {
		t.Errorf("created: %v, want firmware of this host reported", first)
	}
	r.stop("n1")
	n.cfg.DestroyOn = context.Canceled // for the end of the test
	r.start("n1")
	if again := r.created(n, req); again.FirmwareReplaced != first.FirmwareReplaced {
		t.Errorf("after the agent's restart: %v, want %v", again, first)
	}
}

// created creates the only guest of req and returns the last update about it.
func (r *rig) created(n *rigNode, req *api.CreateGuestsRequest) (last *api.CreateGuestsUpdate) {
	r.t.Helper()
	stream, err := n.client.CreateGuests(r.t.Context(), req)
	for err == nil {
		var u *api.CreateGuestsUpdate
		if u, err = stream.Recv(); err == nil {
			last = u
		}
	}
	if !last.GetCreated() {
		r.t.Fatalf("create: %v, %v", last, err)
	}
	return last
}

// readObject returns the contents of an object of an image.
func (r *rig) readObject(o *api.ImageObject, packs []string) []byte {
	r.t.Helper()
	repo, err := repository.Open(r.t.Context(), repository.Config{Dir: r.repo})
	if err != nil {
		r.t.Fatal(err)
	}
	reader, err := repo.NewReader(r.t.Context(), packs)
	if err != nil {
		r.t.Fatal(err)
	}
	ref, err := storage.RefOf(o)
	if err != nil {
		r.t.Fatal(err)
	}
	b, err := reader.ReadBytes(r.t.Context(), ref, 1<<30)
	if err != nil {
		r.t.Fatal(err)
	}
	return b
}

// withoutFirmware converts a device state from version 2 to version 1, which has no firmware. The
// formats are described in vmm/qemu/devstate/record.go.
func withoutFirmware(state []byte) []byte {
	stream := binary.LittleEndian.Uint64(state[16:])
	old := slices.Clone(state[:24])
	binary.LittleEndian.PutUint32(old[8:], 1)
	old = append(old, state[uint64(len(state))-sha256.Size-stream:][:stream]...)
	sum := sha256.Sum256(old)
	return append(old, sum[:]...)
}
