package tier

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/imageio/pack"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	rules "fermata/protocol/tier"
	"fermata/protocol/wait/waittest"
)

// halfway begins a round, and returns when the partner has a whole pack and the beginning of another one.
func (p *pair) halfway() running {
	p.Helper()
	r := p.begin()
	r.put(noise(packBytes + 3<<20))
	waittest.Until(p, time.Minute, "the partner to get packs", func() bool {
		return p.partner.Status().GetUsedBytes() > packBytes+1<<20
	})
	if newest := p.partner.Status().GetNewest(); len(newest) > 0 {
		p.Fatalf("the partner has the parts %v before the round has stored all", newest)
	}
	return r
}

// replicated checks that the partner has the part of the last round, and intact copies of its packs.
func (p *pair) replicated(packs []string, err error) {
	p.Helper()
	p.check(err)
	p.partner.mu.Lock()
	kept := p.partner.parts[rules.Part{Chain: p.source.chain, Epoch: p.epoch}]
	p.partner.mu.Unlock()
	if len(kept.GetPacks()) != len(packs) {
		p.Fatalf("the partner has the part %v, want one with the packs %v", kept, packs)
	}
	for _, want := range kept.GetPacks() {
		p.check(p.partner.check(pack.ID(want.GetId()), want))
	}
}

func (p *pair) awaitEmptyPartner() {
	p.Helper()
	waittest.Until(p, time.Minute, "the partner to remove all files", func() bool {
		files, err := os.ReadDir(p.partner.dir)
		return err == nil && len(files) == 0 && p.partner.Status().GetUsedBytes() == 0
	})
}

// countingStream counts the bytes of the chunks that a partner receives.
type countingStream struct {
	grpc.ServerStream
	bytes *atomic.Uint64
}

func (s countingStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if request, is := m.(*incoming); is && err == nil {
		s.bytes.Add(uint64(len(request.GetChunk().GetData())))
	}
	return err
}

func TestSendAhead_SendsEachByteOnceAndEarly(t *testing.T) {
	p := newPair(t)
	var received atomic.Uint64
	p.serve(p.partner.Register, ServerOption(), grpc.ChainStreamInterceptor(
		func(srv any, s grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
			return handle(srv, countingStream{s, &received})
		}))
	r, same := p.halfway(), noise(1<<20)
	r.put(same)
	p.replicated(r.finish())
	p.replicated(p.round(same, noise(100)))
	if got, want := received.Load(), p.source.store.Status().GetUsedBytes(); got != want {
		t.Errorf("the partner has received %d bytes, want the %d of the packs", got, want)
	}
}

func TestSendAhead_LeavesNothingAfterAnAbort(t *testing.T) {
	p := newPair(t)
	p.halfway().end()
	p.awaitEmptyPartner()
	p.replicated(p.round(noise(1 << 20)))
}

func TestSendAhead_LeavesNothingOfASenderThatDies(t *testing.T) {
	p := newPair(t)
	defer p.halfway().end()
	p.check(p.source.store.peers.close())
	p.awaitEmptyPartner()
}

func TestSendAhead_BeginsAgainWithThePartnersNextAgent(t *testing.T) {
	p := newPair(t)
	r := p.halfway()
	p.stop()
	p.check(p.partner.Close())
	p.partner = Open(p.partner.cfg)
	defer func() { p.check(p.partner.Close()) }()
	p.serve(p.partner.Register, ServerOption())
	p.replicated(r.finish())
}

func TestSendAhead_AsksAPartnerAgainThatWasSilentEarlier(t *testing.T) {
	p := newPair(t)
	r := p.halfway()
	p.stop()
	r.put(noise(2 * window))
	<-p.source.ahead.done
	p.source.ahead.err = errSilent // which would take ten seconds to provoke
	p.serve(p.partner.Register, ServerOption())
	p.replicated(r.finish())
}

func TestSendAhead_CountsForNothingWithoutAnAnswer(t *testing.T) {
	p := newPair(t)
	r := p.halfway()
	p.stop()
	r.put(noise(2 * window)) // storing goes on
	if _, err := r.finish(); err == nil || len(p.partner.Status().GetNewest()) > 0 {
		t.Errorf("%v, and the partner has %v; want an error, and no part there", err, p.partner.Status())
	}
}

func TestSendAhead_SendsAgainWhatThePartnerLosesMeanwhile(t *testing.T) {
	p := newPair(t)
	r := p.halfway()
	p.check(os.RemoveAll(p.partner.dir))
	p.replicated(r.finish())
}

func TestSendAhead_NoticesATierThatIsCoveredMeanwhile(t *testing.T) {
	p := newPair(t)
	p.replicated(p.round(noise(100)))
	r := p.begin()
	r.put(noise(3 << 20))
	waittest.Until(t, time.Minute, "the partner to get a pack", func() bool {
		return p.partner.Status().GetUsedBytes() > 1<<20
	})
	p.check(os.Rename(p.partner.dir, filepath.Join(t.TempDir(), "away")))
	p.check(os.Mkdir(p.partner.dir, 0o700)) // as if another file system covered it
	if _, err := r.finish(); err == nil {
		t.Error("a copy counts that no restart could read")
	}
}

// oldPartner is an agent that knows neither StreamPart nor ServerOption.
type oldPartner struct {
	api.UnimplementedPartnerServer
	s *Store
}

func (o oldPartner) KeepPart(stream keepStream) error { return partnerServer{s: o.s}.KeepPart(stream) }

func TestSendAhead_DoesWithoutAtAnOldPartner(t *testing.T) {
	p := newPair(t)
	p.serve(func(server *grpc.Server) { api.RegisterPartnerServer(server, oldPartner{s: p.partner}) })
	p.replicated(p.round(noise(packBytes + 3<<20)))
	p.replicated(p.round(noise(100)))
}

func TestStreamPart_KeepsOnlyThePartThatWasAnnouncedWithAllItsBytes(t *testing.T) {
	p, id, data := newPair(t), pack.ID{1}.AsTransient(), noise(1000)
	sum := newChecksum()
	_, _ = sum.Write(data) // never fails
	partOf := func(epoch uint64, node string) *api.KeepPartRequest {
		return &api.KeepPartRequest{Part: &api.TierPart{
			Id: &api.TransientID{Cluster: "sim", Epoch: epoch}, Node: node,
			Packs: []*api.TierPack{{Id: id[:], SizeBytes: uint64(len(data)), Crc32C: sum.Sum32()}},
		}}
	}
	chunk := func(data []byte) *api.KeepPartRequest {
		return &api.KeepPartRequest{Chunk: &api.PackChunk{Pack: id[:], Data: data}}
	}
	client, err := p.source.store.peers.client(peer{"n2", p.options.Address})
	p.check(err)
	call := func(requests ...*api.KeepPartRequest) (*api.KeepPartReply, error) {
		stream, err := client.StreamPart(t.Context())
		p.check(err)
		for _, request := range append([]*api.KeepPartRequest{partOf(1, "n1")}, requests...) {
			_ = stream.Send(request) // the answer has the reason
		}
		return stream.CloseAndRecv()
	}
	for what, requests := range map[string][]*api.KeepPartRequest{
		"no part":       {chunk(data)},
		"another node":  {chunk(data), partOf(1, "n3")},
		"another epoch": {chunk(data), partOf(2, "n1")},
	} {
		if _, err := call(requests...); fault.ClassOf(err) != fault.Invalid {
			t.Errorf("%s: %v, want a refusal", what, err)
		}
		p.awaitEmptyPartner()
	}
	for _, wrong := range [][]byte{data[:999], noise(1000)} {
		if reply, err := call(chunk(wrong), partOf(1, "n1")); len(reply.GetMissing()) != 1 {
			t.Errorf("%v, %v; want the pack to be missing", reply, err)
		}
		p.awaitEmptyPartner()
	}
	if reply, err := call(chunk(data), partOf(1, "n1")); err != nil || len(reply.GetMissing()) > 0 {
		t.Errorf("%v, %v; want the part to be kept", reply, err)
	}
}
