package main

import (
	"golang.org/x/sys/unix"

	"fermata/experiments/walk/internal/image/content"
)

const pageCount, hotPages = 2048, 64

// pages knows every word of a part of the guest's memory.
type pages struct {
	*witness
	memory []byte
	seeds  [pageCount]uint64
	sum    uint64 // of seeds: tells if a page and its seed are both out of date
	hot    int
}

func mapMemory(bytes, more int) ([]byte, error) {
	return unix.Mmap(-1, 0, bytes, unix.PROT_READ|unix.PROT_WRITE|more, unix.MAP_PRIVATE|unix.MAP_ANON|unix.MAP_POPULATE)
}

func newPages(w *witness) (*pages, error) {
	memory, err := mapMemory(pageCount*content.Page, 0)
	return &pages{witness: w, memory: memory}, err
}

func (p *pages) page(n int) []byte { return p.memory[n*content.Page:][:content.Page] }

func (p *pages) check(n int) {
	if !content.Holds(p.page(n), p.seeds[n]) {
		p.wrong("page", n)
	}
}

func (p *pages) change(n int, zeros bool) {
	n %= pageCount
	p.check(n)
	seed := p.draw()
	if zeros {
		seed = 0
	}
	p.sum, p.seeds[n] = p.sum+seed-p.seeds[n], seed
	content.Fill(p.page(n), seed)
}

// tick stays in one place, so that checkpoints inherit the rest.
func (p *pages) tick() { p.change(p.hot+p.below(hotPages), p.below(8) == 0) }

func (p *pages) scribble() {
	at, zeros := p.below(pageCount), p.below(4) == 0
	for n := range p.below(640) {
		p.change(at+n, zeros)
	}
	p.hot = p.below(pageCount)
}

func (p *pages) checkAll() {
	var sum uint64
	for n, seed := range p.seeds {
		p.check(n)
		sum += seed
	}
	if sum != p.sum {
		p.wrong("page", pageCount)
	}
}
