package link

import (
	"bytes"
	"net"
	"slices"
	"testing"

	"fermata/nodeagent/fabric/frame"
)

func TestSignature_SurvivesAHandoverAndSparesOlderPeers(t *testing.T) {
	sent := frame.Frame{Data: bytes.Repeat([]byte{2}, 60), Epoch: 1, Sender: frame.MAC{2, 0, 0, 0, 0, 9}}
	cfg := Config{Transport: &Transport{}, Memory: &frame.Memory{}, Room: func() (int, bool) { return 1 << 20, false }}
	first, _ := newSender(cfg)
	first.Offer(1, sent)
	close(first.ended) // it has never run
	kept := first.Freeze().Queue[0]
	for signs, want := range map[bool]frame.MAC{true: sent.Sender, false: frame.Source(sent.Data)} {
		next, _ := newSender(cfg)
		next.Offer(kept.Network, frame.Frame{Data: kept.Data, Epoch: kept.Epoch, Sender: kept.Sender})
		wire := &socket{Conn: &net.TCPConn{}, corked: true}
		if err := (&outbox{conn: wire, signs: signs}).collect(next.takeUnsent()); err != nil {
			t.Fatal(err)
		}
		got, err := readRecord(bytes.NewReader(wire.pending))
		if err != nil || (got.kind == recordSigned) != signs || got.sequence != 1 ||
			got.frame().Sender != want || !slices.Equal(got.frame().Data, sent.Data) {
			t.Errorf("a peer that takes signatures (%t) gets %+v, %v", signs, got, err)
		}
	}
}
