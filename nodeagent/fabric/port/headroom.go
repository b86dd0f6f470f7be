package port

import "golang.org/x/sys/unix"

// cutBuffer replaces fromGuestBuffer from a card's drain until its gate opens. The guest goes on sending until it is
// stopped, and the stop purges a frame for which its socket has no room. With long frames, a guest can fill
// fromGuestBuffer while the switch waits once for a processor. At other times, such a buffer would only add latency.
const cutBuffer = 64 << 20

// widen gives the socket for the guest's frames the size cutBuffer.
func (w *wire) widen() { w.wide.Store(w.resize(cutBuffer)) }

// narrow undoes widen. Frames that exceed the usual size stay in the socket.
func (w *wire) narrow() {
	if w.wide.Swap(false) {
		w.resize(fromGuestBuffer)
	}
}

// resize fails without CAP_NET_ADMIN. The socket then keeps the size that NewPair could give it.
func (w *wire) resize(size int) (done bool) {
	_ = w.guest.Control(func(fd uintptr) { // a closed wire needs no room
		done = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, size) == nil
	})
	return done
}
