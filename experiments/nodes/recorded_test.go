package nodes

import (
	"context"
	"io"
	"testing"

	"fermata/experiments/guests"
	"fermata/imageio/repository"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/wait/waittest"
)

// TestAgent_RecordedFramesOutliveItBeforeTheRelease restarts an agent and then kills its data plane
// while restored guests wait for their release. The frames that were in flight at the cut must
// still reach the guest exactly once.
func TestAgent_RecordedFramesOutliveItBeforeTheRelease(t *testing.T) {
	r := newRig(t, "n1")
	n := r.nodes["n1"]
	n.cfg.DestroyOn = nil
	r.stop("n1")
	r.start("n1")
	r.create(1, map[int]string{1: "n1"}, nil, nil)
	images, packs, _ := r.checkpoint(2)
	r.destroy()

	const count = 5
	object, more := r.putFrames(count)
	image := images[guests.Name(1)]
	image.Objects = append(image.Objects, object)
	stream, err := n.client.CreateGuests(t.Context(), &api.CreateGuestsRequest{
		Fence: r.fence, Cluster: "c", Epoch: 3, Packs: append(packs, more...), Guests: []*api.GuestSpec{r.spec(1)}, Images: []*api.GuestImage{image},
	})
	if err != nil {
		t.Fatal(err)
	}
	var injected uint64
	for err == nil {
		var u *api.CreateGuestsUpdate
		if u, err = stream.Recv(); err == nil {
			injected += u.FramesInjected
		}
	}
	if err != io.EOF || injected != count {
		t.Fatalf("%d frames injected (%v), want %d", injected, err, count)
	}

	r.stop("n1")
	n.cfg.DestroyOn = context.Canceled // for the end of the test
	r.start("n1")
	if card := r.card("n1"); card.FramesHeld != count || card.FramesInjected != count {
		t.Errorf("after the agent's restart %d frames are held and %d were injected, want %d", card.FramesHeld, card.FramesInjected, count)
	}
	// If the data plane dies, the agent takes the frames from a file in the guest's directory.
	r.killDataPlane("n1")
	waittest.Until(r.t, stepBudget, "the new data plane to hold the frames", func() bool { return r.card("n1").FramesHeld == count })
	if card := r.card("n1"); card.FramesInjected != count {
		t.Errorf("after the data plane's death %d frames were injected, want %d", card.FramesInjected, count)
	}
	if _, err := n.client.ReleaseGuests(t.Context(), &api.ReleaseGuestsRequest{Fence: r.fence, Cluster: "c"}); err != nil {
		t.Fatal(err)
	}
	waittest.Until(r.t, stepBudget, "the frames to reach the guest", func() bool {
		card := r.card("n1")
		return card.FramesHeld == 0 && card.FramesSent >= count
	})
	if card := r.card("n1"); card.FramesSent != count {
		t.Errorf("%d frames reached the guest, want %d", card.FramesSent, count)
	}
}

// putFrames stores a channel state of a NIC with count frames, which the guest will ignore.
func (r *rig) putFrames(count int) (*api.ImageObject, []string) {
	r.t.Helper()
	frames := make([][]byte, count)
	for i := range frames {
		frames[i] = make([]byte, 100)
	}
	object, packs := r.putObject(storage.KindChannel, "net0", fabric.EncodeFrames(frames))
	object.Count = uint64(count)
	return object, packs
}

// putObject stores data as an object of an image. It returns the object and its packs.
func (r *rig) putObject(kind, name string, data []byte) (*api.ImageObject, []string) {
	r.t.Helper()
	repo, err := repository.Open(r.t.Context(), repository.Config{Dir: r.repo})
	if err != nil {
		r.t.Fatal(err)
	}
	w, err := repo.NewWriter(repository.WriterConfig{Cluster: "c", Epoch: 2, Node: "n1"})
	if err != nil {
		r.t.Fatal(err)
	}
	ref, err := w.PutBytes(r.t.Context(), data)
	if err != nil {
		r.t.Fatal(err)
	}
	result, err := w.Finish(r.t.Context())
	if err != nil {
		r.t.Fatal(err)
	}
	return storage.ObjectOf(kind, name, ref), result.Packs
}

// card returns the status of the only NIC of the node's only guest.
func (r *rig) card(node string) *api.NICStatus {
	r.t.Helper()
	return r.status(node).Nics[0]
}

// status returns the status of the node's only guest, which has one NIC.
func (r *rig) status(node string) *api.GuestStatus {
	r.t.Helper()
	info, err := r.nodes[node].client.Describe(r.t.Context(), &api.DescribeRequest{})
	if err != nil {
		r.t.Fatal(err)
	}
	if len(info.Guests) != 1 || len(info.Guests[0].Nics) != 1 {
		r.t.Fatalf("node %s has %v, want one guest with a card", node, info.Guests)
	}
	return info.Guests[0]
}
