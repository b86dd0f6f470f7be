package tier

import (
	"bytes"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"fermata/imageio/pack"
	"fermata/protocol/api"
)

func TestCodec_SendsTheBytesOfProtobuf(t *testing.T) {
	id := pack.ID{1, 2}.AsTransient()
	for _, size := range []int{1, 107, 108, 128, 1 << 14, outgoingBytes} {
		data := chunkPool{}.Get(size)
		copy(*data, noise(size))
		want, _ := proto.Marshal(&api.KeepPartRequest{Chunk: &api.PackChunk{Pack: id[:], Data: *data}})
		if got, err := (codec{}).Marshal(outgoing{id, data}); err != nil || !bytes.Equal(got.Materialize(), want) {
			t.Errorf("a chunk of %d bytes is encoded otherwise, or: %v", size, err)
		}
	}
}

func FuzzCodec_ReceivesLikeProtobuf(f *testing.F) {
	chunk := &api.PackChunk{Pack: []byte("pack"), Data: []byte("data")}
	for _, request := range []*api.KeepPartRequest{
		{}, {Chunk: chunk}, {Chunk: &api.PackChunk{Pack: chunk.Pack}}, {Chunk: chunk, Part: &api.TierPart{Node: "n"}},
	} {
		encoded, _ := proto.Marshal(request)
		f.Add(encoded)
		f.Add(encoded[:len(encoded)/2])
		f.Add(append(bytes.Clone(encoded), 10, 0)) // a part follows
	}
	f.Fuzz(func(t *testing.T, encoded []byte) {
		want, got := &api.KeepPartRequest{}, &incoming{KeepPartRequest: &api.KeepPartRequest{Keep: &api.TierKeep{}}}
		wantErr := proto.Unmarshal(encoded, want)
		err := codec{}.Unmarshal(mem.BufferSlice{mem.SliceBuffer(encoded)}, got)
		if (err == nil) != (wantErr == nil) || err == nil && !proto.Equal(got.KeepPartRequest, want) {
			t.Errorf("%v, %v; want %v, %v", got.KeepPartRequest, err, want, wantErr)
		}
	})
}
