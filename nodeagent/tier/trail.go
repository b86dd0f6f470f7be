package tier

import (
	"sync"
	"sync/atomic"

	"fermata/imageio/pack"
)

// trail tells one reader which packs a round writes, and when they have grown. Writers never wait for that reader. A
// nil trail takes no notes.
//
// Concurrency: safe for use by several goroutines.
type trail struct {
	news chan struct{} // has room for one value, which is sent after each change

	mu    sync.Mutex
	packs []*growingPack // guarded by mu; those that the reader has not taken, oldest first
}

// growingPack is a pack on a trail. The methods of nil do nothing.
type growingPack struct {
	trail *trail
	id    pack.ID
	temp  string      // its path while it grows
	ended atomic.Bool // it has its final name, or was discarded
}

func newTrail() *trail { return &trail{news: make(chan struct{}, 1)} }

func (t *trail) tell() {
	select {
	case t.news <- struct{}{}:
	default:
	}
}

// add notes a file that has just been created.
func (t *trail) add(temp string) *growingPack {
	id, isPack := packOf(temp)
	if t == nil || !isPack {
		return nil
	}
	p := &growingPack{trail: t, id: id, temp: temp}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.packs = append(t.packs, p)
	return p
}

// take returns the next pack, or nil.
func (t *trail) take() (p *growingPack) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.packs) > 0 {
		p, t.packs = t.packs[0], t.packs[1:]
	}
	return p
}

func (p *growingPack) grown() {
	if p != nil {
		p.trail.tell()
	}
}

func (p *growingPack) end() {
	if p != nil {
		p.ended.Store(true)
		p.trail.tell()
	}
}
