package pages

import (
	"errors"
	"slices"
	"testing"

	"fermata/imageio/manifest"
	"fermata/imageio/repository"
)

func TestTakenOver_FindsThePacksOfItsGuests(t *testing.T) {
	ctx := t.Context()
	repo, err := repository.Create(ctx, repository.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	packs := map[string][]string{} // of the guest g1, by checkpoint
	for _, id := range []string{"other@2", "c@2", "c@3"} {
		e, _ := manifest.ParseRound(id)
		m := &manifest.Manifest{Cluster: e.Cluster, Epoch: e.Epoch}
		for _, guest := range []string{"g2", "g1"} {
			w, err := repo.NewWriter(repository.WriterConfig{Cluster: e.Cluster, Epoch: e.Epoch, Node: "elsewhere"})
			if err != nil {
				t.Fatal(err)
			}
			ref, putErr := w.PutBytes(ctx, []byte(id+guest))
			res, err := w.Finish(ctx)
			if err := errors.Join(putErr, err); err != nil {
				t.Fatal(err)
			}
			m.Guests = append(m.Guests, manifest.Guest{Name: guest, Node: "elsewhere", Objects: []manifest.Object{
				{Kind: manifest.KindMemory, Name: "ram", ID: ref.ID, SizeBytes: uint64(ref.Size), Guide: w.Guide(ref)},
			}})
			m.Packs, packs[id] = append(m.Packs, res.Packs...), res.Packs
		}
		if err := repo.Commit(ctx, m); err != nil {
			t.Fatal(err)
		}
	}
	for name, c := range map[string]struct {
		since      uint64
		from, want string
	}{
		"booted":                  {1, "", "c@3"},
		"with checkpoints since":  {1, "other@2", "c@3"},
		"rolled back":             {4, "c@2", "c@2"},
		"a branch":                {4, "other@2", "other@2"},
		"from a transient origin": {5, "c@4", "c@3"},
	} {
		was := TakenOver{Guests: []string{"g1"}, Since: c.since, From: c.from}
		got, err := was.packs(repo, manifest.Round{Cluster: "c", Epoch: 6})
		if err != nil || !slices.Equal(got, packs[c.want]) {
			t.Errorf("%s: %v, %v; want those of %s", name, got, err, c.want)
		}
	}
}
