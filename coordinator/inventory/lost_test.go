package inventory

import (
	"testing"
	"time"

	"fermata/protocol/api"
)

// TestLost_EndsWithARegistration checks that a node which is back does not abort the next round.
func TestLost_EndsWithARegistration(t *testing.T) {
	r := newRegistry(t)
	expired, asked := []*api.NodeInfo{{Name: "n1"}}, time.Now()
	if r.noteLost(expired, asked); r.Lost("n1") == nil {
		t.Fatal("a node without a lease is not lost")
	}
	register(t, r)
	if err := r.Lost("n1"); err != nil {
		t.Errorf("after its registration: %v", err)
	}
	if r.noteLost(expired, asked); r.Lost("n1") != nil {
		t.Error("a list from before its registration made the node lost again")
	}
	if r.noteLost(expired, time.Now().Add(time.Minute)); r.Lost("n1") == nil {
		t.Error("a node whose new lease has expired is not lost")
	}
}
