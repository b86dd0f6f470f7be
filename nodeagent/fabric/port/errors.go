package port

import "errors"

var (
	// ErrUndrained means that a guest did not take its frames in time.
	ErrUndrained = errors.New("guest has not taken its frames")
	// ErrNotGated means that the operation requires a gated NIC.
	ErrNotGated = errors.New("not gated")
	// ErrNotDrained means that the fabric has not switched all frames that a guest has sent.
	ErrNotDrained = errors.New("egress is not drained")
	// ErrOverrun means that the fabric took no frames from a guest for so long that its stop may
	// have lost one.
	ErrOverrun = errors.New("the switch stood still while the guest was being stopped, so a frame may be lost")
	// ErrOrphan means that a guest of this node, before it passed the cut, received a frame
	// that was sent after its sender's point. The cut can no longer be consistent.
	ErrOrphan = errors.New("frame of the new epoch already delivered")
	// ErrChannelFull means that more frames were in flight at the cut than may be
	// recorded.
	ErrChannelFull = errors.New("too many frames in flight to record")
)
