package nodes

import (
	"errors"
	"io"
	"testing"

	"fermata/imageio/repository"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/vmm/vmmtest"
)

// single runs a cluster of one small guest on one node of a rig, step by step.
type single struct {
	rig *rig
	*rigNode
	t     *testing.T
	epoch uint64
}

func need(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (r *rig) single(node string) *single { return &single{rig: r, rigNode: r.nodes[node], t: r.t} }

// create starts a guest, or restores it if there is an image.
func (s *single) create(spec *api.GuestSpec, from *api.NodeImage) {
	s.t.Helper()
	s.epoch++
	stream, err := s.client.CreateGuests(s.t.Context(), &api.CreateGuestsRequest{
		Fence: s.rig.fence, Cluster: "c", Epoch: s.epoch,
		Guests: []*api.GuestSpec{spec}, Images: from.GetGuests(), Packs: from.GetPacks(),
	})
	for err == nil {
		_, err = stream.Recv()
	}
	if !errors.Is(err, io.EOF) {
		s.t.Fatalf("create on %s: %v", s.name, err)
	}
	_, err = s.client.ReleaseGuests(s.t.Context(), &api.ReleaseGuestsRequest{Fence: s.rig.fence, Cluster: "c"})
	need(s.t, err)
}

func inMode(mode api.CaptureMode) *api.PrepareRoundRequest {
	return &api.PrepareRoundRequest{Mode: mode, PauseBudgetMs: uint64(stepBudget.Milliseconds())}
}

func live() *api.PrepareRoundRequest { return inMode(api.CaptureMode_CAPTURE_MODE_LIVE) }

func (s *single) prepare(req *api.PrepareRoundRequest) error {
	s.epoch++
	req.Round, req.Nodes = s.rig.round(s.epoch), []string{s.name}
	_, err := s.client.PrepareRound(s.t.Context(), req)
	return err
}

func (s *single) cut(req *api.PrepareRoundRequest) {
	s.t.Helper()
	need(s.t, s.prepare(req))
	_, err := s.client.CutRound(s.t.Context(), &api.CutRoundRequest{Round: s.rig.round(s.epoch)})
	need(s.t, err)
}

func (s *single) persist() (*api.NodeImage, error) {
	stream, err := s.client.PersistRound(s.t.Context(), &api.PersistRoundRequest{Round: s.rig.round(s.epoch)})
	for err == nil {
		var u *api.PersistRoundUpdate
		if u, err = stream.Recv(); u.GetImage() != nil {
			return u.Image, nil
		}
	}
	return nil, err
}

func (s *single) finish(committed bool) {
	s.t.Helper()
	req := &api.FinishRoundRequest{Round: s.rig.round(s.epoch), Committed: committed}
	_, err := s.client.FinishRound(s.t.Context(), req)
	need(s.t, err)
}

func (s *single) checkpoint(req *api.PrepareRoundRequest) *api.NodeImage {
	s.t.Helper()
	s.cut(req)
	image, err := s.persist()
	need(s.t, err)
	s.finish(true)
	return image
}

// openMemory returns the guest's memory in an image, and a reader for it.
func (s *single) openMemory(image *api.NodeImage) (*repository.Reader, repository.Ref) {
	s.t.Helper()
	repo, err := repository.Open(s.t.Context(), repository.Config{Dir: s.rig.repo})
	need(s.t, err)
	reader, err := repo.NewReader(s.t.Context(), image.Packs)
	need(s.t, err)
	ref, err := storage.RefOf(storage.Find(image.Guests[0], storage.KindMemory, "ram0"))
	need(s.t, err)
	return reader, ref
}

// memoryOf returns the beginning of the guest's memory in an image.
func (s *single) memoryOf(image *api.NodeImage) []byte {
	s.t.Helper()
	reader, ref := s.openMemory(image)
	memory, err := reader.ReadHead(s.t.Context(), ref, vmmtest.ProgramMemory)
	need(s.t, err)
	return memory
}
