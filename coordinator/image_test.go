package coordinator_test

import (
	"cmp"
	"context"
	"strings"
	"syscall"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/imageio/baseimage"
	"fermata/imageio/catalog"
	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// TestImage_ByNameOnlyAtTheStart removes an image while a cluster starts from it, and gives its name
// to other content.
func TestImage_ByNameOnlyAtTheStart(t *testing.T) {
	l, ctx := newRig(t, "n1"), t.Context()
	c := l.ready(0)
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	operator, err := repository.Open(ctx, l.repoConfig())
	must(nil, err)
	add := func(content string) *baseimage.Image {
		all := extent.Extent{Len: int64(len(content))}
		img, err := baseimage.Add(ctx, operator, "debian", repository.SectionOf(strings.NewReader(content), 0, all.Len, extent.Of(all)), baseimage.AddOptions{})
		must(nil, err)
		return img
	}
	must(c.CreateCluster(ctx, &api.CreateClusterRequest{SpecYaml: append(specOf("web", "a"), "    disks: [{name: root, image: debian}]\n"...)}))
	_, err = c.startCluster("web")
	wantFault(t, err, fault.NotFound, "disk root of guest a", "fermata image add debian")

	first := add("first")
	goOn := make(chan struct{})
	ended := l.park("n1", coordinatortest.Create, goOn, func() error {
		_, err := c.startCluster("web")
		return err
	})
	must(baseimage.Remove(ctx, operator, "debian"))
	close(goOn)
	must(nil, <-ended)
	l.await("the start to release the image", func() bool {
		report, err := prune.Sweep(ctx, operator)
		return err == nil && report.Packs == 1
	})

	add("brief")
	l.agents["n1"].Inject(coordinatortest.Check, func(ctx context.Context, _ func() error) error {
		_, err := baseimage.Remove(ctx, operator, "debian")
		return cmp.Or(err, fault.New(fault.Corrupt, "a pack is missing"))
	})
	must(c.CreateCluster(ctx, &api.CreateClusterRequest{
		SpecYaml: append(specOf("late", "a"), "    disks: [{name: root, image: debian}]\n"...),
	}))
	_, err = c.startCluster("late")
	wantFault(t, err, fault.NotFound, "image debian")

	second := add("second")
	c.mustCheckpoint("web")
	must(c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}))
	m, err := operator.Manifest(ctx, "web", c.mustCheckpoint("web").GetEpoch())
	must(nil, err)
	if base, _ := m.Guests[0].Object(manifest.KindDiskBase, "root"); base.Ref() != first.Ref {
		t.Errorf("the restarted guest has base image %v, want %v", base.Ref(), first.Ref)
	}
	if list, err := c.ListCheckpoints(ctx, &api.ListCheckpointsRequest{}); err != nil || len(list.GetCheckpoints()) != 2 {
		t.Errorf("%v, %v; want two checkpoints and no image", list, err)
	}

	must(c.stopCluster("web"))
	must(nil, operator.RecordDamage(ctx, second.Manifest.Round(), []catalog.Damage{{Object: "page", Reason: "wrong hash"}}, true))
	_, err = c.startCluster("web")
	wantFault(t, err, fault.Corrupt, "image debian", "fermata repo repair")

	must(nil, operator.RecordDamage(ctx, second.Manifest.Round(), nil, true))
	l.readOnly(syscall.ENOSPC)
	_, err = follow(c.StartCluster(ctx, &api.StartClusterRequest{Name: "web", Disks: api.DiskLoading_DISK_LOADING_LAZY}))
	wantFault(t, err, fault.NoSpace, "lazy disks need a hold")
}
