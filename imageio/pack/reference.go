package pack

import (
	"encoding/binary"
	"fmt"
	"slices"

	"fermata/imageio/basefile"
	"fermata/imageio/object"
)

// Reference is the content of a reference pack, which has no runs of its own. It lists the pages in
// one part of a base image outside the repository. Its tables are
//
//	u64  size of the file
//	32 B sha-256 of the file
//	u32  number of the part
//	u32  length of the path
//	     path
//	     pages × 34 B:
//	       32 B id
//	       u16  position in the part
type Reference struct {
	File basefile.File
	Part basefile.Part
}

const (
	// referenceVersions is added to the version of a reference pack.
	referenceVersions = 2
	referenceHeadLen  = 48
	pageEntryLen      = 34
	maxPathLen        = 4096 // PATH_MAX
	// referenceRunPages limits one read from a base image to the size of a usual run.
	referenceRunPages = 64
)

// Refer makes an empty pack a reference pack. Only Finalise or Discard may follow.
func (w *Writer) Refer(r Reference) { w.trailer.Reference = &r }

func (r *Reference) encode() []byte {
	out := make([]byte, 0, referenceHeadLen+len(r.File.Path)+len(r.Part.IDs)*pageEntryLen)
	out = binary.LittleEndian.AppendUint64(out, uint64(r.File.Size))
	out = append(out, r.File.SHA256[:]...)
	out = binary.LittleEndian.AppendUint32(out, r.Part.Number)
	out = binary.LittleEndian.AppendUint32(out, uint32(len(r.File.Path)))
	out = append(out, r.File.Path...)
	for i, id := range r.Part.IDs {
		out = binary.LittleEndian.AppendUint16(append(out, id[:]...), r.Part.Pages[i])
	}
	return out
}

// reference reads the tables of a reference pack.
func (d *tableReader) reference() (*Reference, error) {
	head, err := d.take(referenceHeadLen)
	if err != nil {
		return nil, err
	}
	path, err := d.take(int(binary.LittleEndian.Uint32(head[44:])))
	if err != nil {
		return nil, err
	}
	pages := len(d.data) / pageEntryLen
	if len(path) > maxPathLen || len(d.data)%pageEntryLen != 0 || pages > basefile.PartPages {
		return nil, fmt.Errorf("trailer: invalid lengths: %d bytes of a path, %d of pages", len(path), len(d.data))
	}
	f := basefile.File{Size: int64(binary.LittleEndian.Uint64(head)), SHA256: [32]byte(head[8:]), Path: string(path)}
	p := basefile.Part{Number: binary.LittleEndian.Uint32(head[40:]), IDs: make([]object.ID, pages), Pages: make([]uint16, pages)}
	for i := range pages {
		entry := d.data[i*pageEntryLen:]
		p.IDs[i], p.Pages[i] = object.ID(entry), binary.LittleEndian.Uint16(entry[32:])
		if p.Pages[i] >= basefile.PartPages || i > 0 && p.Pages[i] <= p.Pages[i-1] || p.Offset(i)+object.PageBytes > f.Size {
			return nil, fmt.Errorf("trailer: page %d cannot be at offset %d of a file of %d bytes", i, p.Offset(i), f.Size)
		}
	}
	return &Reference{f, p}, nil
}

func (r *Reference) equal(o *Reference) bool {
	if r == nil || o == nil {
		return r == o
	}
	return r.File == o.File && r.Part.Number == o.Part.Number && slices.Equal(r.Part.IDs, o.Part.IDs) && slices.Equal(r.Part.Pages, o.Part.Pages)
}

// Contents returns what a reader finds through a pack. The runs of a reference pack are adjacent
// pages of its file, and their offsets are those in the file.
func (t *Trailer) Contents() (runs []Run, objects []Object) {
	if t.Reference == nil {
		return t.Runs, t.Objects
	}
	p := t.Reference.Part
	objects = make([]Object, len(p.IDs))
	for i, id := range p.IDs {
		if i == 0 || p.Pages[i] != p.Pages[i-1]+1 || p.Pages[i]%referenceRunPages == 0 {
			runs = append(runs, Run{Offset: p.Offset(i), First: uint32(i)})
		}
		run := &runs[len(runs)-1]
		objects[i] = Object{ID: id, Kind: object.KindPage, Run: uint32(len(runs) - 1), Offset: run.RawLen, Length: object.PageBytes}
		run.RawLen += object.PageBytes
		run.Count++
	}
	return runs, objects
}
