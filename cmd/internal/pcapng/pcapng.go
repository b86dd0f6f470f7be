// Package pcapng writes the trace of a network as a file for tshark and Wireshark.
package pcapng

import (
	"encoding/binary"
	"fmt"
	"io"
	"time"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
	"github.com/gopacket/gopacket/pcapgo"

	"fermata/cmd/internal/app"
	"fermata/protocol/api"
)

// Writer writes a recording as pcapng (draft-ietf-opsawg-pcapng).
type Writer struct {
	Frames, Points uint64 // frames and cuts that were written

	w     *pcapgo.NgWriter
	cards map[string]int    // interface by GUEST/CARD
	lost  map[string]uint64 // frames that were not recorded, by node
}

// New writes the head of a file. Write adds each interface before its first frame.
func New(out io.Writer) (*Writer, error) {
	w, err := pcapgo.NewNgWriterInterface(out, cardInterface("fermata"), pcapgo.NgWriterOptions{
		SectionInfo: pcapgo.NgSectionInfo{Application: app.Name},
	})
	if err != nil {
		return nil, fmt.Errorf("write trace: %w", err)
	}
	return &Writer{w: w, cards: map[string]int{}, lost: map[string]uint64{}}, w.Flush()
}

func cardInterface(name string) pcapgo.NgInterface {
	return pcapgo.NgInterface{Name: name, LinkType: layers.LinkTypeEthernet, TimestampResolution: 9}
}

// Write writes a chunk and flushes it, so that a program at the other end of a pipe sees it at
// once.
func (t *Writer) Write(chunk *api.TraceChunk) error {
	t.lost[chunk.GetNode()] = chunk.GetLost()
	for _, f := range chunk.GetFrames() {
		card := f.GetGuest() + "/" + f.GetNic()
		id, known := t.cards[card]
		if !known {
			var err error
			if id, err = t.w.AddInterface(cardInterface(card)); err != nil {
				return fmt.Errorf("write trace: %w", err)
			}
			t.cards[card] = id
		}
		data, comment := f.GetData(), fmt.Sprintf("epoch %d", f.GetEpoch())
		switch {
		case f.GetStruck() != "":
			comment = "copy for " + f.GetStruck()
		case f.GetPoint():
			comment = fmt.Sprintf("cut %d: point of guest %s", f.GetEpoch(), f.GetGuest())
			data = pointFrame(f.GetMac(), comment)
			t.Points++
		default:
			t.Frames++
		}
		info := gopacket.CaptureInfo{
			Timestamp: time.Unix(0, f.GetUnixNs()), CaptureLength: len(data), Length: len(data), InterfaceIndex: id,
		}
		if err := t.w.WritePacketWithOptions(info, data, pcapgo.NgPacketOptions{Comments: []string{comment}}); err != nil {
			return fmt.Errorf("write trace: %w", err)
		}
	}
	if err := t.w.Flush(); err != nil {
		return fmt.Errorf("write trace: %w", err)
	}
	return nil
}

// Lost returns the number of frames that the nodes could not record.
func (t *Writer) Lost() (frames uint64) {
	for _, n := range t.lost {
		frames += n
	}
	return frames
}

// etherTypePoint is IEEE 802 Local Experimental Ethertype 2, which no protocol uses.
const etherTypePoint = 0x88b6

// pointFrame returns the frame that marks the cut of a guest in a recording. No guest ever sent
// it: it has the source address mac, no destination, and text as its payload.
func pointFrame(mac []byte, text string) []byte {
	b := make([]byte, 14, 14+len(text))
	copy(b[6:12], mac)
	binary.BigEndian.PutUint16(b[12:], etherTypePoint)
	return append(b, text...)
}
