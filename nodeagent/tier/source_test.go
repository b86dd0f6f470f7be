package tier

import (
	"crypto/rand"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"

	"fermata/imageio/pack"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/round"
)

const packBytes = 4 << 20

// pair is a node and its partner.
type pair struct {
	testing.TB
	repo    *repository.Repository
	source  *Source
	partner *Store
	options round.Transient
	epoch   uint64
	stop    func() // ends the partner's server
}

func (p *pair) check(err error) {
	p.Helper()
	if err != nil {
		p.Fatal(err)
	}
}

func newPair(t testing.TB) *pair {
	p := &pair{TB: t}
	open := func(node string) *Store {
		s := Open(Config{
			Settings: Settings{Dir: filepath.Join(t.TempDir(), node), Bytes: 1 << 30}, Node: node,
			Reading: func(string) uint64 { return 0 }, Log: hclog.NewNullLogger(),
		})
		t.Cleanup(func() { p.check(s.Close()) })
		return s
	}
	own := open("n1")
	p.source, p.partner = own.Source("sim"), open("n2")
	p.options = round.Transient{Base: 1, Partner: "n2", Address: "127.0.0.1:0"}
	p.serve(p.partner.Register, ServerOption())
	var err error
	p.repo, err = repository.Create(t.Context(), repository.Config{
		Dir: filepath.Join(t.TempDir(), "r"), TierDir: own.dir, PackBytes: packBytes,
	})
	p.check(err)
	return p
}

// serve ends the partner's server and its calls, and starts another one at the same address.
func (p *pair) serve(register func(*grpc.Server), options ...grpc.ServerOption) {
	if p.stop != nil {
		p.stop()
	}
	listener, err := net.Listen("tcp", p.options.Address)
	p.check(err)
	server := grpc.NewServer(slices.Concat(faultgrpc.ServerOptions(), options,
		[]grpc.ServerOption{grpc.WaitForHandlers(true)})...)
	register(server)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // it closes the listener, even after Stop
	p.stop = func() { server.Stop(); serving.Wait() }
	p.Cleanup(p.stop)
	p.options.Address = listener.Addr().String()
}

// running is a round that has begun.
type running struct {
	*pair
	writer *repository.Writer
	end    func()
}

func (p *pair) begin() running {
	p.Helper()
	p.options.KeepFrom, p.epoch = p.epoch, p.epoch+1
	repo, release, err := p.source.Begin(p.repo, p.options)
	p.check(err)
	p.source.ForgetGone()
	w, err := repo.NewWriter(repository.WriterConfig{Cluster: "sim", Epoch: p.epoch, Node: "n1"})
	p.check(err)
	stop := p.source.SendAhead(p.Context(), p.epoch, p.options)
	return running{p, w, func() {
		stop()
		p.check(w.Abort())
		release()
	}}
}

func (r running) put(images ...[]byte) {
	r.Helper()
	for _, image := range images {
		_, err := r.writer.PutBytes(r.Context(), image)
		r.check(err)
	}
}

// finish replicates what was put, ends the round, and returns its packs.
func (r running) finish() ([]string, error) {
	r.Helper()
	defer r.end()
	result, err := r.writer.Finish(r.Context())
	r.check(err)
	return result.Packs, r.source.Replicate(r.Context(), r.epoch, r.options, &api.NodeImage{Packs: result.Packs})
}

// round stores and replicates images, and returns their packs.
func (p *pair) round(images ...[]byte) ([]string, error) {
	p.Helper()
	r := p.begin()
	r.put(images...)
	return r.finish()
}

func noise(size int) []byte {
	b := make([]byte, size)
	_, _ = rand.Read(b) // never fails
	return b
}

func TestReplicate_FillsAPartnerThatHasLostItsTier(t *testing.T) {
	p, old := newPair(t), noise(3<<20)
	_, err := p.round(old)
	p.check(err)
	p.check(os.RemoveAll(p.partner.dir))
	packs, err := p.round(old, noise(100))
	if err != nil || len(packs) != 2 {
		t.Fatalf("packs %v, %v; want the old and a new one", packs, err)
	}
	for id, want := range p.source.store.packs {
		if p.partner.check(id, want) != nil {
			t.Errorf("the partner lacks %s", pack.Name(id))
		}
	}
}

func TestReplicate_RefusesADamagedPack(t *testing.T) {
	p, old := newPair(t), noise(1<<16)
	_, err := p.round(old)
	p.check(err)
	for id, was := range p.source.store.packs {
		p.check(os.WriteFile(p.source.store.packPath(id), noise(int(was.GetSizeBytes())), 0o600))
	}
	p.check(os.RemoveAll(p.partner.dir))
	if _, err := p.round(old); fault.ClassOf(err) != fault.Corrupt || len(p.partner.Status().GetNewest()) > 0 {
		t.Errorf("%v, and the partner has %v; want damage, and no part there", err, p.partner.Status())
	}
}

func BenchmarkRound(b *testing.B) {
	p, image := newPair(b), noise(32<<20)
	b.SetBytes(int64(len(image)))
	for b.Loop() {
		for at := 0; at < len(image); at += 4 << 10 {
			image[at]++
		}
		_, err := p.round(image)
		p.check(err)
	}
}
