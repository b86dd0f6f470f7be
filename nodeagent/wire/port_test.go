package wire

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"time"

	"fermata/internal/machinetest"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/subnet"
)

func TestCheckGateways_PortOfAnEarlierIncarnation(t *testing.T) {
	taken, err := net.Listen("tcp", machinetest.Address(t))
	must(t, err)
	port := taken.Addr().(*net.TCPAddr).Port
	running, stopped := &Wire{Config: Config{Host: newHost(t)}}, &Wire{Config: Config{Host: newHost(t)}}
	for _, w := range []*Wire{running, stopped} {
		must(t, w.Host.Cluster("c").Update(func(rec *journal.Cluster) {
			rec.Gateways = []subnet.Network{{Forwards: []subnet.Forward{{Listen: uint16(port)}}}}
		}))
	}
	running.Host.Cluster("c").Add(newGuest(t))
	req := &api.CreateGuestsRequest{Cluster: "c", Gateways: []*api.Gateway{{
		Subnet: "10.77.0.0/16", Outside: api.Outside_OUTSIDE_ALLOW,
		Hosts:    []*api.GatewayHost{{Guest: "g", Mac: "52:54:00:00:00:01", Address: "10.77.0.10"}},
		Forwards: []*api.GatewayForward{{Guest: "g", Port: 80, Listen: uint32(port)}},
	}}}
	over, cancel := context.WithCancel(t.Context())
	cancel()
	if err := running.checkGateways(over, req); err != nil {
		t.Errorf("the cluster has the port itself: %v", err)
	}
	if err := stopped.checkGateways(over, req); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("another has taken the port since the guests ended: %v", err)
	}
	closed := make(chan error, 1)
	time.AfterFunc(2*portPause, func() { closed <- taken.Close() })
	if err := errors.Join(stopped.checkGateways(t.Context(), req), <-closed); err != nil {
		t.Errorf("the old gateway is slow to give up the port: %v", err)
	}
}
