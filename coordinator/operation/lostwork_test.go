package operation

import (
	"testing"
	"time"

	"fermata/protocol/api"
)

func TestLostWork_IsUnknownIfANodeHasNoEstimate(t *testing.T) {
	var l lostWork
	poweredOff := &api.GuestReport{}
	l.add(&api.NodeImage{Reports: []*api.GuestReport{{PauseUs: 1, LostUs: 7000}, poweredOff}})
	l.add(&api.NodeImage{Reports: []*api.GuestReport{{PauseUs: 1, LostUs: 2000}}})
	if got := l.most(); got != 7*time.Millisecond {
		t.Errorf("lost work: %s, want the largest, 7 ms", got)
	}
	l.add(&api.NodeImage{Reports: []*api.GuestReport{{PauseUs: 1}}})
	if got := l.most(); got != 0 {
		t.Errorf("lost work: %s, want it unknown", got)
	}
}
