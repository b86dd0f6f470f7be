package inventory

import (
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/peer"

	"fermata/coordinator/history"
	"fermata/coordinator/store/memstore"
	"fermata/coordinator/term"
	"fermata/protocol/api"
)

// TestLost_EndsWithARegistration checks that a node which is back does not abort the next round.
func TestLost_EndsWithARegistration(t *testing.T) {
	s := memstore.New(memstore.Config{})
	tm := term.New(t.Context(), s, s.Elect())
	h, err := history.Open(t.Context(), history.Config{Term: tm, Store: s, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	r := New(Config{Term: tm, Store: s, History: h, LeaseTTL: time.Minute, Logger: hclog.NewNullLogger()})
	expired, asked := []*api.NodeInfo{{Name: "n1"}}, time.Now()
	if r.noteLost(expired, asked); r.Lost("n1") == nil {
		t.Fatal("a node without a lease is not lost")
	}
	node := &api.NodeInfo{Name: "n1", Address: "127.0.0.1:1", FabricAddress: "127.0.0.1:2"}
	if _, err := r.Register(peer.NewContext(t.Context(), &peer.Peer{}), &api.RegisterRequest{Node: node}); err != nil {
		t.Fatal(err)
	}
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
