package link

import (
	"bytes"
	"encoding/binary"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/wait/waittest"
)

// SendAlone must not wait for a peer that reads nothing, and the writer must complete the record that it has begun.
func TestSendAlone_IntoAFullConnection(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = lis.Close() })
	l := NewSender(Config{
		Hello:   Hello{From: "here", To: "there", Incarnation: "1", Cluster: "c", Number: 1},
		Address: lis.Addr().String(), Transport: &Transport{}, Memory: &frame.Memory{}, Logger: hclog.NewNullLogger(),
		Room: func() (int, bool) { return 1 << 30, false },
	})
	defer l.Close()
	peer, err := lis.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer hangUp(peer)
	if _, err := readHello(peer); err != nil {
		t.Fatal(err)
	}
	welcome := append(reply{status: Welcome, from: "there"}.encode(), NewReceiver("here", nil, nil).firstAnswer()...)
	if _, err := peer.Write(welcome); err != nil {
		t.Fatal(err)
	}
	idle := func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.idle != nil
	}
	waittest.Until(t, time.Minute, "an idle link", idle)

	numbered := func(i uint64) []byte { return bytes.Repeat(binary.BigEndian.AppendUint64(nil, i), 1999) }
	var sent uint64
	for ; idle(); sent++ {
		l.SendAlone(1, frame.Frame{Data: numbered(sent)}, nil)
	}
	check := func(from uint64) {
		for i := from; i < sent; i++ {
			if r, err := readRecord(peer); err != nil || r.sequence != i+1 || !bytes.Equal(r.payload, numbered(i)) {
				t.Fatalf("frame %d of %d arrived as record %d, or damaged: %v", i, sent, r.sequence, err)
			}
		}
	}
	check(0) // nothing follows the last frame that could push it out
	first := sent
	for ; sent < first+1000; sent++ {
		l.SendAlone(1, frame.Frame{Data: numbered(sent)}, nil)
	}
	check(first)
}

// A few short frames share an acknowledgement, which comes even if no more frames do.
func TestAcknowledge_DelaysWhatIsNotUrgent(t *testing.T) {
	r := NewReceiver("there", nil, nil)
	late := time.AfterFunc(time.Hour, func() {})
	late.Stop()
	r.acknowledge(1, false, late)
	r.acknowledge(2, false, late)
	if len(r.due) != 0 {
		t.Error("the answer is due at once")
	}
	if ack, err := readRecord(bytes.NewReader(r.nextAnswer())); err != nil || ack.sequence != 2 {
		t.Errorf("acknowledgement of record %d, %v; want 2", ack.sequence, err)
	}
	r.acknowledge(3, false, time.AfterFunc(time.Hour, r.wakeAnswerer))
	waittest.Until(t, time.Minute, "the late answer", func() bool { return len(r.due) == 1 })
}
