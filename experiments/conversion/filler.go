package main

import (
	"archive/tar"
	"cmp"
	"context"
	"math/rand/v2"
	"path"
	"strings"
	"time"
)

// filler writes the entries of a layer, and counts them. It lives no longer than its context.
type filler struct {
	ctx     context.Context
	archive *tar.Writer
	content []byte
	at      int    // in content
	dir     string // of the last entry
	census
	err error
}

func (f *filler) header(h tar.Header) {
	if h.Mode, h.ModTime = 0o755, time.Unix(1.7e9, 0); f.err == nil {
		f.err = cmp.Or(f.ctx.Err(), f.archive.WriteHeader(&h))
	}
}

// add writes an entry with its directory and content.
func (f *filler) add(h tar.Header) {
	dir, name := path.Split(h.Name)
	if dir != f.dir {
		f.header(tar.Header{Name: dir, Typeflag: tar.TypeDir})
	}
	f.header(h)
	for left := int(h.Size); left > 0 && f.err == nil; {
		n := min(left, len(f.content)-f.at)
		_, f.err = f.archive.Write(f.content[f.at : f.at+n])
		left, f.at = left-n, (f.at+n)%len(f.content)
	}
	f.dir, f.bytes, f.text = dir, f.bytes+h.Size, f.text+int64(len(name)+len(h.Linkname))
	for key, value := range h.PAXRecords {
		f.text += int64(len(strings.TrimPrefix(key, "SCHILY.xattr.")) + len(value))
	}
	if h.Typeflag != tar.TypeSymlink {
		f.files++
	}
}

// remove writes a whiteout.
func (f *filler) remove(old file) {
	dir, name := path.Split(old.path)
	f.header(tar.Header{Name: dir + ".wh." + name})
	f.files, f.bytes, f.text = f.files-1, f.bytes-old.size, f.text-int64(len(name))
}

// material returns bytes that gzip shrinks to about a third, as it does programs and libraries.
func material() []byte {
	random := rand.New(rand.NewPCG(2, 2))
	words := make([][]byte, 1<<14)
	for i := range words {
		for range 2 + random.IntN(12) {
			words[i] = append(words[i], byte(random.ExpFloat64()*24))
		}
	}
	var all []byte
	for frequent := rand.NewZipf(random, 1.2, 4, uint64(len(words)-1)); len(all) < 4<<20; {
		all = append(all, words[frequent.Uint64()]...)
	}
	return all
}
