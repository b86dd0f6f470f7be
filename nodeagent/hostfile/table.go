package hostfile

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"

	"fermata/imageio/basefile"
)

// Tables keeps the hashes of the pages of base images, so that checkpoints can refer to these pages.
// A table is made whenever a file is read for its digest. The zero value keeps none.
//
// Concurrency: safe for use by several goroutines. Set the exported fields before the first use.
type Tables struct {
	Limit int64                  // memory for all tables, in bytes
	InUse func() []basefile.File // base images of the node's guests, whose tables are never evicted
	Short func(path string)      // reports a file whose table covers only its beginning

	mu     sync.Mutex
	bytes  int64                                 // guarded by mu; includes the table that is being made
	tables map[[sha256.Size]byte]*basefile.Table // guarded by mu
}

// Bytes returns the memory that the tables use.
func (t *Tables) Bytes() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.bytes
}

// Of returns the table of a file, or nil if there is none.
func (t *Tables) Of(f basefile.File) *basefile.Table {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.tables[f.SHA256]
}

// reserve takes memory for a table, and evicts unused ones if necessary.
func (t *Tables) reserve(bytes int64) bool {
	used := t.InUse()
	t.mu.Lock()
	defer t.mu.Unlock()
	for sum, table := range t.tables {
		if t.bytes+bytes > t.Limit && !slices.ContainsFunc(used, func(f basefile.File) bool { return f.SHA256 == sum }) {
			t.bytes -= table.Bytes()
			delete(t.tables, sum)
		}
	}
	if t.bytes+bytes > t.Limit {
		return false
	}
	t.bytes += bytes
	return true
}

// scan calls read, which passes all bytes of the file at path to add and returns their digest. So a
// table always matches its digest, even if somebody writes to the file meanwhile.
func (t *Tables) scan(path string, read func(add func(piece []byte)) ([sha256.Size]byte, error)) ([sha256.Size]byte, error) {
	if t.Limit == 0 {
		return read(func([]byte) {})
	}
	s := basefile.Scanner{Reserve: t.reserve}
	sum, err := read(s.Add)
	table, complete := s.Table()
	if t.settle(sum, table, err == nil) && !complete {
		t.Short(path)
	}
	return sum, err
}

// settle keeps a new table if it is valid and the file has none yet. Otherwise it frees its memory.
func (t *Tables) settle(sum [sha256.Size]byte, table *basefile.Table, valid bool) (kept bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !valid || t.tables[sum] != nil {
		t.bytes -= table.Bytes()
		return false
	}
	if t.tables == nil {
		t.tables = map[[sha256.Size]byte]*basefile.Table{}
	}
	t.tables[sum] = table
	return true
}

// Tables returns the tables of the node's base images.
func (m *Images) Tables() *Tables { return &m.digests.tables }

// scanAll reads the base images that have no table, for example because an earlier agent has computed
// their digests.
func (m *Images) scanAll(ctx context.Context, bases *Bases) error {
	for _, f := range bases.Files() {
		if m.Tables().Limit == 0 || m.Tables().Of(f) != nil {
			continue
		}
		if err := m.scan(ctx, f); err != nil {
			return fmt.Errorf("hash the pages of %s: %w", f.Path, err)
		}
	}
	return nil
}

func (m *Images) scan(ctx context.Context, f basefile.File) error {
	done, err := m.scanning.take(ctx, string(f.SHA256[:]))
	if err != nil {
		return err
	}
	defer done()
	if m.Tables().Of(f) != nil { // another call has read it meanwhile
		return nil
	}
	file, err := m.files.open(ctx, f.Path)
	if err != nil {
		return err
	}
	defer m.files.close(file)
	_, err = m.digests.read(ctx, file)
	return err
}
