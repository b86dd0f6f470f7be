package visit

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
)

// Trace records a network over a fault and a checkpoint. Before and after these, the recording must get frames of each
// guest with its newest stamp.
func Trace(a *Walk) error {
	b := a.NewVisitor(Prefix)
	b.Shape.Busy, b.Shape.MTU = false, 0
	return a.Visit(b, func(v *Walk) error {
		file := v.Rig.Path(v.Cluster + ".pcapng")
		defer os.Remove(file)
		ctx, interrupt := context.WithCancel(v.Ctx)
		ended := make(chan error)
		go func() {
			ended <- v.RunOnce(ctx, "trace "+v.Cluster+" --network lan -w "+file)
		}()
		keepsUp := func() error {
			return v.Await(v.Ctx, model.WrongFrames, func() error {
				data, err := os.ReadFile(file)
				if n := cardsWith(data, v.Stamp()); err == nil && n < len(v.Guests) {
					return fmt.Errorf("the trace has frames with the stamp %d from only %d guests", v.Stamp(), n)
				}
				return err
			})
		}
		delay := func() error { return v.Inject(v.Pick(v.Guests...), "delay --delay 200ms --for 2s") }
		err := InTurn(keepsUp, delay, v.Checkpoint, v.Question, keepsUp)
		interrupt()
		return errors.Join(err, <-ended)
	})
}

// cardsWith counts the interfaces of a pcapng file that have a frame with a stamp. The file may end within a block.
func cardsWith(data []byte, stamp guest.Stamp) int {
	const packetBlock, frameAt = 6, 28
	word, cards := binary.LittleEndian.Uint32, map[uint32]bool{}
	for len(data) > frameAt && word(data[4:]) > 0 && int(word(data[4:])) <= len(data) {
		if s, ok := guest.StampOf(data[frameAt:]); word(data) == packetBlock && ok && s == stamp {
			cards[word(data[8:])] = true
		}
		data = data[word(data[4:]):]
	}
	return len(cards)
}
