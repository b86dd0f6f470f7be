package link

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"fermata/nodeagent/fabric/frame"
)

// pieces returns at most size bytes for each Read.
type pieces struct {
	io.Reader
	size int
}

func (p pieces) Read(b []byte) (int, error) { return p.Reader.Read(b[:min(len(b), p.size)]) }

// However the bytes arrive, an inbox must find the same records and the same end as readRecord.
func FuzzInbox(f *testing.F) {
	var all []byte
	for i, length := range []int{frame.Min, frame.Max, 1514, frame.Max, frame.Max, 32014, 60, frame.Max, 60} {
		all = append(all, encodeRecord(record{kind: recordFrame, payload: bytes.Repeat([]byte{byte(i)}, length)})...)
		all = append(all, encodeRecord(record{kind: recordMarker, epoch: uint64(i)})...)
	}
	for _, size := range []uint32{0, 30, tlsRecord, 1 << 20} {
		f.Add(all, size)
		f.Add(all[:len(all)-40], size)
		f.Add(append(bytes.Clone(all), make([]byte, recordHeader)...), size)
	}
	f.Fuzz(func(t *testing.T, b []byte, size uint32) {
		in, plain := newInbox(pieces{bytes.NewReader(b), int(size) + 1}), bytes.NewReader(b)
		for {
			batch, err := in.next()
			for _, got := range batch {
				if want, err := readRecord(plain); err != nil || !bytes.Equal(encodeRecord(got), encodeRecord(want)) {
					t.Fatalf("a %s of %d bytes differs from what readRecord finds (%v)", got.kind, len(got.payload), err)
				}
			}
			if err != nil {
				_, want := readRecord(plain)
				if want == nil || errors.Is(err, frame.ErrMalformed) != errors.Is(want, frame.ErrMalformed) {
					t.Fatalf("got %v, want %v", err, want)
				}
				return
			}
		}
	})
}

// keeper is a Cluster that is no Borrower.
type keeper struct {
	Cluster
	kept []byte
}

func (k *keeper) TakeFrame(_ *Receiver, _ uint64, fr frame.Frame) error {
	k.kept = fr.Data
	return nil
}

func TestProcess_AClusterMayKeepAFrame(t *testing.T) {
	data, k := make([]byte, 60), &keeper{}
	in := newInbox(bytes.NewReader(encodeRecord(record{kind: recordFrame, sequence: 1, payload: data})))
	batch, err := in.next()
	if err == nil {
		_, err = NewReceiver("there", k, nil).process(batch, 1)
	}
	if err != nil {
		t.Fatal(err)
	}
	lent := batch[0].payload
	if _, err := in.next(); !errors.Is(err, io.EOF) || bytes.Equal(lent, data) || !bytes.Equal(k.kept, data) {
		t.Errorf("%v; the lent frame is %q and the kept one %q; want only the first to be poisoned", err, lent, k.kept)
	}
}

// The outbox reads records without the lock, so their memory must not be reused if the peer acknowledges them early.
func TestAcknowledge_ReusesOnlyWhatIsWritten(t *testing.T) {
	l, _ := newSender(Config{Memory: &frame.Memory{}})
	data := make([]byte, 60)
	l.accept(1, frame.Frame{Data: data})
	done := l.takeUnsent()[0].payload()
	l.accept(1, frame.Frame{Data: data})
	writing := l.takeUnsent()[0].payload()
	if err := l.acknowledge(2); err != nil || bytes.Equal(done, data) || !bytes.Equal(writing, data) {
		t.Errorf("%v; the frames are %q and %q; want only the first to be poisoned", err, done, writing)
	}
}
