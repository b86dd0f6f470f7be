package remote

import (
	"context"
	"errors"
	"io"

	"fermata/protocol/api"
)

// ReadConsole passes the output of a guest's console to each, piece by piece, until it ends or each fails. skipped is
// the number of bytes before a piece that the node has trimmed, or that req.Tail leaves out. each may be nil.
//
// It returns the offset at which another call continues, also on error.
func ReadConsole(
	ctx context.Context, op api.OperatorClient, req *api.ConsoleRequest, each func(data []byte, skipped uint64) error,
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
			err = each(chunk.GetData(), skipped)
		}
	}
	return end, err
}
