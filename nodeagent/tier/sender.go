package tier

import (
	"errors"
	"io"
	"os"

	"google.golang.org/grpc"

	"fermata/imageio/pack"
	"fermata/protocol/api"
)

// sender sends packs to a partner. It reads them from the tier, so the partner's checksums also prove the node's own
// copies.
type sender struct {
	store  *Store
	stream grpc.ClientStreamingClient[api.KeepPartRequest, api.KeepPartReply] // with callOption
	alive  func()                                                             // see peers.call
}

// packs sends whole packs.
func (s sender) packs(ids []pack.ID) error {
	for _, id := range ids {
		f, err := os.Open(s.store.packPath(id))
		if err != nil {
			return err
		}
		err = s.rest(id, f)
		_ = f.Close() // we have only read from it
		if err != nil {
			return err
		}
	}
	return nil
}

// rest sends what can be read from the file of a pack now.
func (s sender) rest(id pack.ID, f *os.File) error {
	for {
		chunk := chunkPool{}.Get(outgoingBytes)
		n, err := f.Read(*chunk)
		if err != nil {
			chunkPool{}.Put(chunk)
			if err == io.EOF {
				return nil
			}
			return err
		}
		*chunk = (*chunk)[:n]
		s.alive()
		if err := s.stream.SendMsg(outgoing{id, chunk}); err != nil {
			return err
		}
	}
}

// answer ends the stream. sending is the result of all that was sent.
func (s sender) answer(sending error) (*api.KeepPartReply, error) {
	if sending != nil && !errors.Is(sending, io.EOF) { // otherwise the answer has the reason
		return nil, sending
	}
	return s.stream.CloseAndRecv()
}
