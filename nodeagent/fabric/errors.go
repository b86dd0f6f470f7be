package fabric

import (
	"errors"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/port"
)

// Errors of the packages below, so that callers need to import only this one.
var (
	ErrUndrained   = port.ErrUndrained
	ErrNotGated    = port.ErrNotGated
	ErrNotDrained  = port.ErrNotDrained
	ErrOverrun     = port.ErrOverrun
	ErrOrphan      = port.ErrOrphan
	ErrChannelFull = port.ErrChannelFull
	ErrClosed      = frame.ErrClosed
	ErrMalformed   = frame.ErrMalformed
)

var (
	// ErrStale means that the epoch is not newer than the cluster's, or that a newer
	// cut has replaced this one.
	ErrStale = errors.New("stale epoch")
	// ErrNotCut means that a guest of this node has not passed the cut yet.
	ErrNotCut = errors.New("guest has not passed the cut")
	// ErrChannelsOpen means that a marker is still missing.
	ErrChannelsOpen = errors.New("channels are still open")
	// ErrUnknownCluster means that the fabric has no cluster of that name.
	ErrUnknownCluster = errors.New("unknown cluster")
	// ErrUnknownNetwork means that no guest of this node has a NIC on that network.
	ErrUnknownNetwork = errors.New("unknown network")
	// ErrUnknownNIC means that the guest has no NIC of that name on this node.
	ErrUnknownNIC = errors.New("unknown network card")
	// ErrExists means that the name or address is taken.
	ErrExists = errors.New("exists already")
)
