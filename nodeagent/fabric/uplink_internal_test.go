package fabric

import (
	"io"
	"slices"
	"testing"

	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/outside"
)

// numbers is a device that records the last byte of each frame.
type numbers struct {
	io.ReadWriteCloser
	seen []byte
}

func (d *numbers) Write(b []byte) (int, error) {
	d.seen = append(d.seen, b[len(b)-1])
	return len(b), nil
}

// Guests must be able to send while many held frames are released, and the frames of each must still
// leave in order.
func TestUplink_GuestsSendDuringARelease(t *testing.T) {
	f := newFabricInCut(t)
	c, err := f.clusterNamed("c")
	if err != nil {
		t.Fatal(err)
	}
	device := &numbers{}
	u := &uplink{network: c.networks["net"], outside: outside.Hold, device: device, queue: frame.NewQueue[frame.Frame](&f.memory)}
	send := func(epoch uint64, number byte) {
		data := make([]byte, frame.Min)
		data[frame.Min-1] = number
		u.send(frame.Frame{Data: data, Epoch: epoch})
	}
	const older = releaseBatch + 10
	var want []byte
	for n := range byte(older) {
		send(1, n)
		want = append(want, n)
	}
	send(2, 200)
	kept, done := u.releaseSome(2, nil)
	if done || len(device.seen) != releaseBatch {
		t.Fatalf("%d of %d frames were released at a time, want %d", len(device.seen), older, releaseBatch)
	}
	send(1, older)
	send(2, 201)
	for !done {
		kept, done = u.releaseSome(2, kept)
	}
	if want = append(want, older); !slices.Equal(device.seen, want) {
		t.Errorf("frames %v left after the first checkpoint, want %v", device.seen, want)
	}
	u.release(3)
	if want = append(want, 200, 201); !slices.Equal(device.seen, want) {
		t.Errorf("frames %v left after the second checkpoint, want %v", device.seen, want)
	}
}
