package nodeagent

import (
	"bytes"
	"strings"
	"testing"

	"fermata/imageio/packstore"
)

func TestRounds_FirstCheckpointAfterDamageSucceeds(t *testing.T) {
	b := newRig(t, 1)
	b.writeDisk(0, 1, 0, 6*mib)
	damaged, err := packstore.ParseIDs(b.checkpoint(2).Packs)
	if err != nil {
		t.Fatal(err)
	}
	repo, err := b.agent.storage.Within(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, id := range damaged {
		if err := repo.Packs.MarkDamaged(id); err != nil {
			t.Fatal(err)
		}
	}
	next := b.checkpoint(3)
	if why := next.Reports[0].DisksFullReason; !strings.Contains(why, "damaged") {
		t.Errorf("the disk was read whole because of %q, want the damage", why)
	}
	if got := b.storedDisk(next, 0); !bytes.Equal(got[:6*mib], bytes.Repeat([]byte{1}, 6*mib)) {
		t.Error("the checkpoint does not contain what the guest has written")
	}
}
