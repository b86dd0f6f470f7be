package wire

import (
	"net"
	"reflect"
	"testing"
	"time"

	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/fabrictest"
	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/impair"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
)

func faultRequest(f *api.Fault) *api.BeginFaultRequest {
	req := &api.BeginFaultRequest{Cluster: "c", Epoch: 3, Id: f.GetKind(), Fault: f, Cards: []*api.GuestCard{
		{Guest: "a", Network: "net", Mac: []byte{2, 0, 0, 0, 0, 1}},
	}}
	if f.GetKind() == injection.Partition {
		req.Links = []*api.Link{{From: "a", To: "b"}}
	}
	return req
}

func TestRuleOf_KeepsEveryKey(t *testing.T) {
	a, b := []string{"a"}, []string{"b"}
	for f, want := range map[*api.Fault]impair.Rule{
		{
			Kind: injection.Delay, Guests: a, To: b, OneWay: true, Network: "net", Protocol: "udp", Port: 53, Seed: 7,
			Probability: 0.5, Count: 2, Skip: 3, DelayUs: 4, JitterUs: 5,
		}: {
			Action: impair.Delay, From: a, To: b, OneWay: true, Network: "net", Protocol: impair.UDP, Port: 53, Seed: 7,
			Probability: 0.5, Count: 2, Skip: 3, Delay: 4 * time.Microsecond, Jitter: 5 * time.Microsecond,
		},
		{Kind: injection.Partition, Guests: b}:         {Action: impair.Drop, Links: []impair.Link{{From: "a", To: "b"}}},
		{Kind: injection.Reorder}:                      {Action: impair.Reorder, Delay: reorderWait},
		{Kind: injection.Bandwidth, BytesPerSecond: 9}: {Action: impair.Throttle, BytesPerSecond: 9},
	} {
		want.ID, want.Cards = f.GetKind(), []impair.Card{{Guest: "a", Network: "net", MAC: frame.MAC{2, 0, 0, 0, 0, 1}}}
		if got, err := ruleOf(faultRequest(f)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%v:\n%+v (%v), want\n%+v", f, got, err, want)
		}
	}
}

func TestBeginFault_TakesEveryKindOnTheWire(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	f, err := fabric.New(dataplane.FabricConfig("n1", "1", l, nil, nil))
	if err != nil {
		t.Fatal(err)
	}
	fabrictest.Run(t, f.Run)
	if err := f.CreateCluster("c", 3); err != nil {
		t.Fatal(err)
	}
	w, deadline := &Wire{Plane: dataplane.Inside{Fabric: f}}, time.Now().Add(time.Hour)
	for _, k := range injection.Kinds() {
		err := w.BeginFault(faultRequest(&api.Fault{Kind: k.Name, BytesPerSecond: 1}), deadline)
		state, readErr := w.ReadFault("c", k.Name, false)
		if want := k.Place == injection.Wire; (err == nil) != want || state.GetActive() != want || readErr != nil {
			t.Errorf("%s: %v; state %v, %v; want it to be active: %t", k.Name, err, state, readErr, want)
		}
	}
	for name, test := range map[string]struct {
		change func(*api.BeginFaultRequest)
		want   fault.Class
	}{
		"no links":            {func(r *api.BeginFaultRequest) { r.Links = nil }, fault.Invalid},
		"no cards":            {func(r *api.BeginFaultRequest) { r.Cards = nil }, fault.Invalid},
		"a short address":     {func(r *api.BeginFaultRequest) { r.Cards[0].Mac = []byte{2} }, fault.Invalid},
		"an unknown protocol": {func(r *api.BeginFaultRequest) { r.Fault.Protocol = "sctp" }, fault.Invalid},
		"another incarnation": {func(r *api.BeginFaultRequest) { r.Epoch++ }, fault.Aborted},
	} {
		req := faultRequest(&api.Fault{Kind: injection.Partition})
		test.change(req)
		if err := w.BeginFault(req, deadline); err == nil || fault.ClassOf(err) != test.want {
			t.Errorf("%s: %v, want an error of class %s", name, err, test.want)
		}
	}
}
