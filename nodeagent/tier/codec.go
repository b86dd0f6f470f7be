package tier

import (
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"fermata/imageio/pack"
	"fermata/protocol/api"
)

// codec is gRPC's usual one, with the same bytes on the wire. But for the chunks that go to a partner, it spares a copy
// on each side, and the partner's new memory.
type codec struct{ encoding.CodecV2 }

// ServerOption makes a server receive packs with less work. It changes nothing for its other services.
func ServerOption() grpc.ServerOption {
	return grpc.ForceServerCodecV2(codec{encoding.GetCodecV2(grpcproto.Name)})
}

// callOption lets a call send values of outgoing.
func callOption() grpc.CallOption {
	return grpc.ForceCodecV2(codec{encoding.GetCodecV2(grpcproto.Name)})
}

// The numbers of the fields in fermata.proto.
const (
	chunkField protowire.Number = 3 // of KeepPartRequest
	packField  protowire.Number = 1 // of PackChunk
	dataField  protowire.Number = 2
)

// outgoing stands for an api.KeepPartRequest with a chunk. gRPC returns data to chunkPool when it has sent it.
type outgoing struct {
	pack pack.ID
	data *[]byte
}

// Marshal implements encoding.CodecV2.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	m, is := v.(outgoing)
	if !is {
		return c.CodecV2.Marshal(v)
	}
	begin := func(b []byte, field protowire.Number, size int) []byte {
		return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.BytesType), uint64(size))
	}
	chunk := begin(append(begin(nil, packField, len(m.pack)), m.pack[:]...), dataField, len(*m.data))
	head := append(begin(nil, chunkField, len(chunk)+len(*m.data)), chunk...)
	return mem.BufferSlice{mem.SliceBuffer(head), mem.NewBuffer(m.data, chunkPool{})}, nil
}

// incoming receives one request after the other. A chunk is valid until the next one arrives.
type incoming struct {
	*api.KeepPartRequest
	encoded []byte
}

// Unmarshal implements encoding.CodecV2.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, is := v.(*incoming)
	if !is {
		return c.CodecV2.Unmarshal(data, v)
	}
	m.encoded = slices.Grow(m.encoded[:0], data.Len())[:data.Len()]
	data.CopyTo(m.encoded)
	chunk, afterChunk := cutField(m.encoded, chunkField)
	id, afterID := cutField(chunk, packField)
	bytes, afterBytes := cutField(afterID, dataField)
	if id == nil || bytes == nil || len(afterChunk)+len(afterBytes) > 0 {
		return proto.Unmarshal(m.encoded, m.KeepPartRequest)
	}
	m.Reset()
	m.Chunk = &api.PackChunk{Pack: id, Data: bytes}
	return nil
}

// cutField returns the bytes of a field and what follows them, or nil unless b begins with that field.
func cutField(b []byte, field protowire.Number) (value, rest []byte) {
	number, kind, tag := protowire.ConsumeTag(b)
	if tag < 0 || number != field || kind != protowire.BytesType {
		return nil, nil
	}
	value, n := protowire.ConsumeBytes(b[tag:])
	if n < 0 {
		return nil, nil
	}
	return value, b[tag+n:]
}

// outgoingBytes is the size of a chunk for a partner. That makes the costs of each message small, and the chunk still
// stays in the processor's cache.
const outgoingBytes = 256 << 10

var idleChunks = sync.Pool{New: func() any { return new(make([]byte, outgoingBytes)) }}

// chunkPool has buffers of at most outgoingBytes. Unlike gRPC's own pool, it does not clear them.
type chunkPool struct{}

// Get implements mem.BufferPool.
func (chunkPool) Get(length int) *[]byte {
	b := idleChunks.Get().(*[]byte)
	*b = (*b)[:length]
	return b
}

// Put implements mem.BufferPool.
func (chunkPool) Put(b *[]byte) { idleChunks.Put(b) }
