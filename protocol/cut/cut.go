// Package cut contains the rules that make a checkpoint consistent although its guests are not
// stopped at the same moment. They decide what happens to a frame that reaches a guest while a
// cut is open, whether a guest may still be cut, and when no frame that belongs to the cut is in
// flight any more. Section 8 of PROTOCOL.md proves them correct.
//
// The switch (nodeagent/fabric), the simulation of whole rounds (protocol/round/roundsim)
// and the explorer in this package's tests, which tries every interleaving of a small
// cut, all call these functions. So the explorer checks the code that ships.
//
// # Colours
//
// Each cut has an epoch, and epochs only grow. A guest is cut in five stages: it runs, its
// gate closes, it is stopped, it passes its point, and it runs again. At its point, the guest
// takes the epoch of the cut as its colour. Every frame has the colour that its sender had
// when it sent the frame. So a frame is newer than the cut if it was sent after its sender's
// point, and older otherwise.
//
// Only the point matters here. A closed gate delays frames, but does not change what happens
// to them. The same holds for an injected fault that keeps a frame at its receiver's port. The
// caller records such a frame when it arrives or at the receiver's point, never when the fault
// lets it go. It may then still have to wait.
//
// In all functions, open is the epoch of the open cut, or 0 if no cut is open. With 0, every
// guest has passed the cut and every frame is newer, so all frames are delivered.
package cut

// Verdict says what happens to a frame that has reached the port of its receiver.
type Verdict uint8

const (
	// Deliver gives the frame to the guest.
	Deliver Verdict = iota
	// Record gives the frame to the guest and also stores it in the checkpoint, because the
	// sender's image has sent it and the receiver's image has not received it.
	Record
	// Wait holds the frame until the guest has passed its point. Older frames overtake it. If
	// that takes too long, the caller may deliver the frame; Orphan then refuses the point.
	Wait
)

// Judge decides what happens to a frame, given the colours of the receiver and of the frame. At
// the receiver's point, the caller judges all waiting frames again, with the receiver's new colour.
func Judge(open, receiver, frame uint64) Verdict {
	passed := receiver >= open
	newer := frame >= open
	switch {
	case newer && !passed:
		return Wait
	case passed && !newer:
		return Record
	default:
		return Deliver
	}
}

// Orphan reports whether a guest can no longer be cut consistently. newest is the newest colour
// of all frames that the guest has received. If one of them is newer than the cut, the guest's
// image would contain a frame that no image has sent.
func Orphan(open, newest uint64) bool { return newest >= open }

// Silent reports whether a guest of this colour no longer sends older frames. A node sends its
// markers, one on each link, when all of its guests are silent.
func Silent(open, sender uint64) bool { return sender >= open }

// Closed reports whether a link can no longer deliver older frames. marker is the epoch of the
// newest marker that has arrived on it. A node's record is complete when its own guests are
// silent and all links to it are closed. A marker of a later cut does not close a link, because
// its sender has given up this cut.
func Closed(open, marker uint64) bool { return marker == open }
