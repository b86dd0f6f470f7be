package archive

import (
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/vfs/crashfs"
	"fermata/internal/packloss"
	"fermata/protocol/fault"
)

// TestShow_TellsADeleteFromDamage: the packs of a checkpoint vanish after its manifest has been read.
func TestShow_TellsADeleteFromDamage(t *testing.T) {
	ctx, fsys := t.Context(), crashfs.New(1)
	r := repositoryWith(t, fsys, []byte(strings.Repeat("x", 1<<20)))
	show := func(meanwhile func()) (damage string, err error) {
		repo, err := repository.Open(ctx, repository.Config{FS: packloss.Of(fsys, meanwhile), Dir: "/repo", Patience: -1})
		check(t, err)
		c, err := (&Archive{repo: repo, log: hclog.NewNullLogger()}).Show(ctx, "web", 1)
		return c.GetDamage(), err
	}

	if damage, err := show(func() {}); err != nil || !strings.Contains(damage, ".pack") {
		t.Errorf("a checkpoint that has lost a pack has the damage %q (%v), want the pack's name", damage, err)
	}
	damage, err := show(func() {
		if _, err := prune.Bury(ctx, r, "web", 1); err != nil {
			t.Error(err)
		}
	})
	if fault.ClassOf(err) != fault.NotFound {
		t.Errorf("a deleted checkpoint has the damage %q (%v), want an error of class %s", damage, err, fault.NotFound)
	}
}
