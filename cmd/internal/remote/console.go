package remote

import (
	"context"
	"errors"
	"io"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Gap says what a console lacks.
type Gap struct {
	Skipped    uint64 // bytes before a piece that the node has trimmed, or that the request's Tail leaves out
	Incomplete bool   // see api.ConsoleChunk
}

// Err names the cause of a gap in the console of a guest. It returns nil if there is no gap.
func (g Gap) Err(guest string) error {
	switch {
	case g.Incomplete:
		return fault.New(fault.NoSpace, "the console of guest %s may lack output: its node has had no room for it "+
			"in state_dir, or within console_mib", guest)
	case g.Skipped > 0:
		return fault.New(fault.NoSpace, "the node has dropped a part of the console of guest %s: it keeps "+
			"only console_mib of it", guest)
	}
	return nil
}

// ReadConsole passes the output of a guest's console to each, piece by piece, until it ends or each fails. A piece may
// be empty. each may be nil.
//
// It returns the offset at which another call continues, also on error.
func ReadConsole(
	ctx context.Context, op api.OperatorClient, req *api.ConsoleRequest, each func(data []byte, gap Gap) error,
) (end uint64, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := op.Console(ctx, req)
	for end = req.GetOffset(); err == nil; {
		var chunk *api.ConsoleChunk
		if chunk, err = stream.Recv(); errors.Is(err, io.EOF) {
			return end, nil
		} else if err != nil {
			break
		}
		skipped := max(end, chunk.GetOffset()) - end // agents of earlier versions send no offset
		if end += skipped + uint64(len(chunk.GetData())); each != nil {
			err = each(chunk.GetData(), Gap{skipped, chunk.GetIncomplete()})
		}
	}
	return end, err
}

// ReadSavedConsole passes the chunks of a guest's api.SavedConsole to each, until they end or each fails. An older
// agent has none.
func ReadSavedConsole(
	ctx context.Context, op api.OperatorClient, cluster, guest string, epoch uint64, each func(*api.ConsoleChunk) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := op.Console(ctx, &api.ConsoleRequest{Cluster: cluster, Guest: guest, Epoch: epoch, Saved: true})
	for err == nil {
		var chunk *api.ConsoleChunk
		if chunk, err = stream.Recv(); errors.Is(err, io.EOF) || err == nil && chunk.GetSavedIn() == 0 {
			return nil
		} else if err == nil {
			err = each(chunk)
		}
	}
	return err
}
