package tiers

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"

	"fermata/coordinator/archive"
	"fermata/coordinator/store"
	"fermata/coordinator/store/memstore"
	"fermata/coordinator/term"
	"fermata/imageio/catalog"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/protocol/api"
)

func TestBaseWatch_KeepsDamageInMindWhileTheBaseMoves(t *testing.T) {
	ctx, s, cfg := t.Context(), memstore.New(memstore.Config{}), repository.Config{Dir: filepath.Join(t.TempDir(), "r")}
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	repo, err := repository.Create(ctx, cfg)
	must(err)
	a, err := archive.Open(ctx, cfg, archive.Installation{ID: "here", Name: "here"}, hclog.NewNullLogger())
	tm := term.New(ctx, s, s.Elect())
	t.Cleanup(tm.Close)
	before := store.Cluster{Name: "web", Spec: []byte("name: web"), State: api.ClusterState_CLUSTER_STATE_RUNNING}
	drained := before
	before.Tier.Base, drained.Tier.Base, drained.Tier.Unprotected = 2, 5, "no news"
	must(err, s.CreateCluster(ctx, tm.Fence(), drained), os.MkdirAll(filepath.Join(cfg.Dir, "clusters", "web"), 0o700),
		repo.RecordDamage(ctx, manifest.Round{Cluster: "web", Epoch: 2}, []catalog.Damage{{Object: "a pack"}}, true))
	w := &BaseWatch{Tiers: &Tiers{Term: tm, Store: s, Archive: a}, looked: true, read: 5}
	must(w.Look(ctx, before), w.Look(ctx, drained))
	if now, err := s.Outline(ctx, "web"); err != nil || now.Tier.Base != 0 {
		t.Errorf("base %d, %v; want none, because it shares the packs of a damaged checkpoint", now.Tier.Base, err)
	}
}
