package tier

import (
	"strings"
	"testing"

	"fermata/protocol/fault"
)

func TestTier_TakesNoRoomThatGuestsNeed(t *testing.T) {
	p := newPair(t)
	p.partner.cfg.Room = func() int64 { return 3 << 20 }
	_, err := p.round(noise(2 << 20))
	if p.check(err); !p.partner.crowded() {
		t.Error("more than half of the room is used, but the tier asks for no drain")
	}
	_, err = p.round(noise(2 << 20))
	for _, err := range []error{err, p.partner.reserve(2<<20, false)} { // the second is for a restart
		if fault.ClassOf(err) != fault.NoSpace || !strings.Contains(err.Error(), "guests leave it 3 MiB") {
			t.Errorf("%v, want a full tier", err)
		}
	}
}
