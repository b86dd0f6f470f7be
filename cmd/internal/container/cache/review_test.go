package cache_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source"
)

// firstEdition converts as the first release did.
type firstEdition struct{ source.Image }

func (i firstEdition) Write(ctx context.Context, to rootfs.Target, p source.Progress) (source.Root, error) {
	to.Edition = rootfs.First
	return i.Image.Write(ctx, to, p)
}

// cachedLongAgo returns an image with a second layer, the file of that layer, and the path of the first edition.
func (r *rig) cachedLongAgo(second string) (name, layer, path string) {
	l := imagetest.NewLayout(r.t)
	m := l.Add("a", imagetest.Layer("cur/ cur/tool=old v/ v/tool=precious"), imagetest.Layer(second))
	old, err := r.Get(r.t.Context(), firstEdition{opened(r.t, l.Dir)}, silent, nil)
	must(r.t, err)
	must(r.t, os.Remove(filepath.Join(filepath.Dir(old.Path), "complete")))
	return l.Dir, l.Path(m.Layers[1]), old.Path
}

func TestGet_ReplacesAFirstEditionThatLacksFiles(t *testing.T) {
	r := newRig(t)
	name, _, old := r.cachedLongAgo("cur->v cur/.wh.tool")
	for range 2 {
		if path, content := r.get(name); path == old || !strings.Contains(content, "precious") || r.conversions.Load() != 2 {
			t.Errorf("%s after %d readings", path, r.conversions.Load())
		}
	}
	if content, err := os.ReadFile(old); err != nil || strings.Contains(string(content), "precious") {
		t.Errorf("the file of the old checkpoints has changed; %v", err)
	}
	r.in("rm -rf ./*")
	must(t, r.Refill(t.Context(), old, nil, opened(t, name), silent, nil))
	if path, _ := r.get(name); path == old || len(r.unfinished()) > 0 {
		t.Errorf("after a refill, a new guest gets %s; left: %q", path, r.unfinished())
	}
}

func TestGet_KeepsASoundFirstEdition(t *testing.T) {
	r := newRig(t)
	name, layer, old := r.cachedLongAgo("cur/.wh.tool")
	whole, err := os.ReadFile(layer)
	must(t, err)
	must(t, os.WriteFile(layer, make([]byte, len(whole)), 0o600))
	if e, err := r.try(t.Context(), name, nil); err != nil || e.Path != old || e.Unreviewed == nil {
		t.Errorf("with a damaged layer: %+v, %v", e, err)
	}
	must(t, os.WriteFile(layer, whole, 0o600))
	for range 2 {
		if e, err := r.try(t.Context(), name, nil); err != nil || e.Path != old || e.Unreviewed != nil ||
			r.conversions.Load() != 2 {
			t.Errorf("%+v after %d readings; %v", e, r.conversions.Load(), err)
		}
	}
}
