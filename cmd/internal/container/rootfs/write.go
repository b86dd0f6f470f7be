package rootfs

import (
	"cmp"
	"context"
	"os"

	"golang.org/x/sys/unix"
)

// Finish completes the image. Only Close and Corrected may follow.
func (t *Tree) Finish(ctx context.Context) error {
	if t.index.free(); t.to.DryRun {
		return nil
	}
	s := &survey{names: &t.names, usual: t.usual.stamp}
	defer s.close()
	if err := s.take(ctx); err != nil {
		return err
	}
	l := s.choose(t.to.Edition)
	if err := l.settle(ctx, t.contents); err != nil {
		return err
	}
	w := writer{layout: l, inodes: window{file: t.contents.image}, blocks: window{file: t.contents.image}}
	super := w.number(t.contents.end)
	err := w.write(ctx, t.contents.end)
	if err = cmp.Or(t.err, err); err != nil {
		return err
	}
	_, err = t.contents.image.WriteAt(super.encode(), 0)
	return cmp.Or(err, t.contents.image.Truncate(int64(super.blocks)*blockBytes))
}

// settle leaves the contents as the layout has them.
func (l layout) settle(ctx context.Context, c *contents) error {
	if !l.packed {
		return c.keep(ctx, l.live, l.appendData)
	}
	return c.compact(ctx, l.live, func(id nodeID, block uint32) { l.fileOf(id).place = block })
}

// writer writes the pieces of a layout.
type writer struct {
	layout
	inodes, blocks window
	encoded        []byte
}

// number gives the inodes their numbers, for pieces that begin at an offset.
func (w *writer) number(at int64) (super superblock) {
	for piece := range w.pieces {
		c, first := w.cursor(), at+w.measure(piece).blockEnd
		super.inodesBlock = cmp.Or(super.inodesBlock, uint32(first/blockBytes))
		first -= int64(super.inodesBlock) * blockBytes
		w.items(piece, func(it item) {
			super.inodes++
			if s := c.place(it); it.id != none {
				w.fileOf(it.id).number = uint32((first + s.inodeAt) / slotBytes)
			}
		})
		at += c.bytes()
	}
	if super.root, super.blocks = w.fileOf(root).number, uint32(at/blockBytes); w.packed {
		super.epoch = w.usual
	}
	return super
}

func (w *writer) write(ctx context.Context, at int64) (err error) {
	for piece := range w.pieces {
		c := w.cursor()
		w.blocks.begin, w.inodes.begin = at, at+w.measure(piece).blockEnd
		w.items(piece, func(it item) {
			if err = cmp.Or(w.blocks.err, w.inodes.err, ctx.Err()); err == nil {
				w.put(it, c.place(it), piece)
			}
		})
		if err = cmp.Or(err, w.blocks.end(), w.inodes.end()); err != nil {
			return err
		}
		at += c.bytes()
	}
	return nil
}

// put writes an item of a piece.
func (w *writer) put(it item, s spot, piece []nodeID) {
	n, f, isIndex := w.at(it.id), w.fileOf(it.id), it.id == none && it.dataBytes > 0
	i, names := inode{mode: unix.S_IFREG}, uint32(1)
	switch {
	case isIndex:
		i, names = inode{mode: unix.S_IFDIR | 0o755, size: it.dataBytes}, 2
	case it.id != none:
		i, names = w.inodeOf(it.id), f.names
		i.size, i.place = f.size, f.place
	}
	data, at := &w.blocks, s.dataAt
	switch {
	case s.inline:
		i.place, data, at = 0, &w.inodes, s.inodeAt+it.inodeBytes()+it.attributeBytes
	case isIndex:
		i.place = 1 // as if the piece were an image
	case it.dataBytes > 0:
		i.place = uint32((w.blocks.begin + s.dataAt) / blockBytes)
	}
	w.encoded = i.appendEncoded(w.encoded[:0], names, it.compact, s.inline)
	w.encoded = w.read(w.encoded, w.at(n.file).record, recordBytes, int(it.attributeBytes))
	w.inodes.put(s.inodeAt, w.encoded)

	put := func(offset int64, p []byte) { data.put(at+offset, p) }
	switch {
	case isIndex:
		w.list(w.index(piece), put)
	case n.kind == directory:
		w.list(w.entries(it.id), put)
	case it.dataBytes > 0:
		put(0, w.appendData(w.encoded[:0], it.id))
	}
}

// window joins small writes to a part of a file that is empty. None may be more than reachBytes and a block before an
// earlier one.
type window struct {
	file   *os.File
	begin  int64 // of the part
	at     int64 // of the buffer, in the part
	buffer []byte
	err    error
}

func (w *window) put(at int64, p []byte) {
	if more := int(at-w.at) + len(p) - len(w.buffer); more > 0 {
		w.buffer = append(w.buffer, make([]byte, more)...)
	}
	if copy(w.buffer[at-w.at:], p); at-w.at >= bufferBytes+reachBytes+blockBytes {
		w.flush(bufferBytes)
	}
}

func (w *window) flush(n int) {
	_, err := w.file.WriteAt(w.buffer[:n], w.begin+w.at)
	w.at, w.buffer, w.err = w.at+int64(n), append(w.buffer[:0], w.buffer[n:]...), cmp.Or(w.err, err)
}

// end makes the window ready for another part.
func (w *window) end() error {
	w.flush(len(w.buffer))
	w.at = 0
	return w.err
}
