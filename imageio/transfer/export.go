package transfer

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"fermata/imageio/damage"
	"fermata/imageio/frame"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/repository"
	"fermata/imageio/seal"
	"fermata/imageio/tree"
)

// An export consists of these frames, in this order. FORMAT.md shows their layout under
// "Copies and exports".
func exportKind() frame.Kind {
	return frame.Kind{Name: "export", Magic: [8]byte{'F', 'M', 'E', 'X', 'P', 'O', 'R', 'T'}, Version: 1, MaxBody: manifest.MaxLargeBodyBytes + frame.Overhead}
}

func exportRunKind() frame.Kind {
	return frame.Kind{Name: "run of an export", Magic: [8]byte{'F', 'M', 'E', 'X', 'P', 'R', 'U', 'N'}, Version: 1, MaxBody: exportHead + maxExportObjects*exportEntry + pack.MaxRunBytes}
}

func exportEndKind() frame.Kind {
	return frame.Kind{Name: "end of an export", Magic: [8]byte{'F', 'M', 'E', 'X', 'P', 'E', 'N', 'D'}, Version: 1, MaxBody: 4096}
}

const (
	exportHead       = 16      // of a run: u32 stored length, u32 raw length, u32 CRC-32C, u16 objects, u8 algorithm, u8 0
	exportEntry      = 4       // of an object: u24 length, u8 kind
	maxExportObjects = 1 << 15 // per run
)

// exportEnd is the last frame. It shows that the export is complete.
type exportEnd struct {
	Objects uint64 `json:"objects"`
}

// ExportOptions are the options of Export.
type ExportOptions struct {
	// Key encrypts the export; nil: the key with which the repository was opened.
	Key *seal.Key
	// Plain exports the contents of an encrypted repository unencrypted.
	Plain bool
	// Progress is called with the number of bytes of the images that are done.
	Progress func(done, total int64)
	// Bases makes the export carry the files that the function Bases lists; nil: it leaves them out.
	Bases *ExportBases
}

// Export writes a checkpoint to a stream, with everything that a restart needs. Import
// creates the checkpoint from that stream, in this repository or another one.
func Export(ctx context.Context, r *repository.Repository, cluster string, epoch uint64, to io.Writer, opt ExportOptions) error {
	e := manifest.Round{Cluster: cluster, Epoch: epoch}
	if err := export(ctx, r, e, to, opt); err != nil {
		return fmt.Errorf("export %s: %w", e, r.UnlessDeleted(e, err))
	}
	return nil
}

func export(ctx context.Context, r *repository.Repository, e manifest.Round, to io.Writer, opt ExportOptions) error {
	m, err := r.Manifest(ctx, e.Cluster, e.Epoch)
	if err != nil {
		return err
	}
	first, bases := exportKind(), &baseSource{}
	if opt.Bases != nil && len(Bases(m)) > 0 {
		first = carryingKind()
		if bases, err = findBases(ctx, r.Config().Bases, m, *opt.Bases); err != nil {
			return err
		}
	}
	rd, err := tree.Open(ctx, r.Packs, m.Packs)
	if err != nil {
		return err
	}
	encoder, err := r.NewEncoder()
	if err != nil {
		return err
	}
	encoder.Domain = nil // x.frame encrypts whole frames instead
	record, err := manifest.Encode(m)
	if err != nil {
		return err
	}
	x := &exporter{to: to, encoder: encoder, compressed: make([]byte, pack.MaxStoredLen(pack.MaxRunBytes)), target: r.Config().RunBytes}
	if opt.Key == nil {
		opt.Key = r.Config().Key
	}
	if opt.Key != nil && !opt.Plain {
		if err := x.encrypt(*opt.Key); err != nil {
			return err
		}
	}
	if err := x.frame(first, record); err != nil {
		return err
	}
	if err := bases.export(ctx, x); err != nil {
		return err
	}
	if opt.Progress == nil {
		opt.Progress = func(int64, int64) {}
	}
	seen := rd.NewSet()
	err = rd.EachObjectOf(ctx, m, tree.Traversal{Want: func(_ object.Kind, id object.ID) bool { return seen.Add(id) }, Take: x.add}, opt.Progress)
	if err != nil {
		return err
	}
	return x.end()
}

// exporter collects objects into runs and writes them.
type exporter struct {
	to         io.Writer
	encoder    *pack.Encoder
	target     int
	compressed []byte

	domain *seal.Domain // encrypts this export; nil: it is not encrypted
	frames int          // number of frames written; guarded by mu once there are several callers

	mu      sync.Mutex
	raw     []byte   // guarded by mu
	entries []uint32 // guarded by mu; length and kind of each object in raw
	objects uint64   // guarded by mu; number of all objects so far
}

// exportOwner is the owner for which the data key of an export is encrypted. Each
// export has its own data key.
const exportOwner = "export"

// frameContext returns the context in which frame n of an encrypted export is sealed.
func frameContext(n int) string { return fmt.Sprintf("frame %d of an export", n) }

// encrypt generates a data key and writes it, encrypted with key. All later frames are
// encrypted with the data key.
func (x *exporter) encrypt(key seal.Key) error {
	domain, err := seal.NewDomain()
	if err != nil {
		return err
	}
	data, err := seal.EncodeWrapping(key, domain, exportOwner)
	if err != nil {
		return err
	}
	if _, err := x.to.Write(data); err != nil {
		return err
	}
	x.domain = domain
	return nil
}

func (x *exporter) frame(k frame.Kind, body []byte) error {
	data, err := k.Encode(body)
	if err == nil {
		data, err = seal.Record(x.domain, frameContext(x.frames), data)
	}
	if err != nil {
		return err
	}
	x.frames++
	_, err = x.to.Write(data)
	return err
}

func (x *exporter) add(kind object.Kind, _ object.ID, data []byte) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(x.raw) > 0 && (len(x.raw)+len(data) > x.target || len(x.entries) == maxExportObjects) {
		if err := x.flush(); err != nil {
			return err
		}
	}
	x.raw = append(x.raw, data...)
	x.entries = append(x.entries, uint32(len(data))|uint32(kind)<<24)
	x.objects++
	return nil
}

// flush writes the collected objects as a run. Callers hold mu, or are the only user.
func (x *exporter) flush() error {
	if len(x.raw) == 0 {
		return nil
	}
	enc, err := x.encoder.Encode(x.compressed, x.raw)
	if err != nil {
		return err
	}
	body := make([]byte, 0, exportHead+exportEntry*len(x.entries)+len(enc.Stored))
	body = binary.LittleEndian.AppendUint32(body, uint32(len(enc.Stored)))
	body = binary.LittleEndian.AppendUint32(body, uint32(enc.RawLen))
	body = binary.LittleEndian.AppendUint32(body, enc.CRC)
	body = binary.LittleEndian.AppendUint16(body, uint16(len(x.entries)))
	body = append(body, byte(enc.Algorithm), 0)
	for _, e := range x.entries {
		body = binary.LittleEndian.AppendUint32(body, e)
	}
	body = append(body, enc.Stored...)
	x.raw, x.entries = x.raw[:0], x.entries[:0]
	return x.frame(exportRunKind(), body)
}

func (x *exporter) end() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if err := x.flush(); err != nil {
		return err
	}
	body, err := json.Marshal(exportEnd{Objects: x.objects})
	if err != nil {
		return err
	}
	return x.frame(exportEndKind(), body)
}

// ImportOptions are the options of Import.
type ImportOptions struct {
	// Key decrypts an encrypted export; nil: the key with which the repository was
	// opened.
	Key *seal.Key
	// Progress is called with the number of bytes of objects that have been read.
	Progress func(doneBytes int64)
	// Bases receives the base images of the export, before the checkpoint is stored; nil: an export that carries
	// some is refused.
	Bases *ImportBases
}

// Import creates a checkpoint from a stream that Export has written, with the same
// cluster and epoch. It verifies everything, and commits the checkpoint only if that is
// complete. It succeeds if the checkpoint has already been imported. It reads the stream to
// its end even then, so that an exporter at the other end of a pipe can finish. If the repository has
// deleted the checkpoint, or if reading it shows damage, Import stores all of it again.
//
// On error: ErrOutcomeDecided if there is another outcome for the epoch; ErrCorrupt if
// the stream is damaged or truncated, or continues after the export; ErrKeyMissing or
// ErrWrongKey if it is encrypted and the key is missing or wrong; ErrHasBases or ErrLacksBases.
func Import(ctx context.Context, r *repository.Repository, from io.Reader, opt ImportOptions) (*manifest.Manifest, CopyReport, error) {
	if opt.Key == nil {
		opt.Key = r.Config().Key
	}
	if opt.Progress == nil {
		opt.Progress = func(int64) {}
	}
	in := &importer{from: from, key: opt.Key}
	body, first, err := in.next(carryingKind(), exportKind())
	if err != nil {
		return nil, CopyReport{}, fmt.Errorf("import: %w", err)
	}
	m, err := manifest.Decode(body)
	if err == nil {
		err = refuseImage(m)
	}
	if err != nil {
		return nil, CopyReport{}, fmt.Errorf("import: %w", err)
	}
	to, carried := destination{r: r, verify: true}, first == carryingKind()
	if carried {
		err = to.refuseOther(m) // before it leaves files behind
	}
	if err == nil {
		err = in.bases(ctx, m, carried, opt.Bases)
	}
	if err != nil {
		return m, CopyReport{}, fmt.Errorf("import %s@%d: %w", m.Cluster, m.Epoch, err)
	}
	report, err := to.receive(ctx, m, func(w *repository.Writer) error {
		return in.each(ctx, opt.Progress, func(kind object.Kind, data []byte) error {
			return w.PutObject(ctx, kind, object.Sum(data), data)
		})
	})
	if err == nil && report.Present {
		err = in.each(ctx, opt.Progress, func(object.Kind, []byte) error { return nil })
	}
	if err != nil {
		return m, report, fmt.Errorf("import %s@%d: %w", m.Cluster, m.Epoch, err)
	}
	return m, report, nil
}

// importer reads the frames of an export.
type importer struct {
	from   io.Reader
	key    *seal.Key
	domain *seal.Domain // set by the first frame of an encrypted export
	frames int          // number of frames read
	buf    []byte

	decoder pack.Decoder
}

// each calls put with every object of an export, and reads the stream to its end.
func (in *importer) each(ctx context.Context, progress func(doneBytes int64), put func(kind object.Kind, data []byte) error) error {
	var raw []byte
	var objects uint64
	var done int64
	for {
		if err := ctx.Err(); err != nil {
			return context.Cause(ctx)
		}
		body, kind, err := in.next(exportRunKind(), exportEndKind())
		if err != nil {
			return err
		}
		if kind.Magic == exportEndKind().Magic {
			var end exportEnd
			if err := json.Unmarshal(body, &end); err != nil || end.Objects != objects {
				return damage.New(kind.Name, fmt.Errorf("read %d objects, want %d: %w", objects, end.Objects, errors.Join(err, damage.ErrCorrupt)))
			}
			return in.end()
		}
		var list []pack.Object
		if raw, list, err = decodeExportRun(&in.decoder, body, raw); err != nil {
			return err
		}
		for _, o := range list {
			if err := put(o.Kind, raw[o.Offset:][:o.Length]); err != nil {
				return err
			}
		}
		objects += uint64(len(list))
		done += int64(len(raw))
		progress(done)
	}
}

// end checks that the stream ends here. Otherwise, the second of two exports in one file would be
// lost without notice.
func (in *importer) end() error {
	switch _, err := io.ReadFull(in.from, make([]byte, 1)); err {
	case io.EOF:
		return nil
	case nil:
		return damage.New(exportKind().Name, errors.New("more data follows; import each export from its own file"))
	default:
		return err
	}
}

// next reads the next frame, which must be of one of the given kinds. The body is valid
// until the next call.
func (in *importer) next(kinds ...frame.Kind) (body []byte, kind frame.Kind, err error) {
	magic, from, err := peek(in.from)
	if err == nil && in.frames == 0 && seal.WrappingKind().Is(magic) {
		if err = in.unlock(from); err == nil {
			magic, from, err = peek(in.from)
		}
	}
	if err != nil {
		return nil, kind, err
	}
	context := frameContext(in.frames)
	in.frames++
	if in.domain == nil {
		kind = ofMagic(kinds, magic)
		body, in.buf, err = kind.Read(from, in.buf)
		return body, kind, err
	}
	sealed, buf, err := seal.RecordKind(slices.MaxFunc(kinds, func(a, b frame.Kind) int { return cmp.Compare(a.MaxLen(), b.MaxLen()) }).MaxLen()).Read(from, in.buf)
	in.buf = buf
	if err != nil {
		return nil, kind, err
	}
	data, err := in.domain.Open(sealed, context)
	if err != nil {
		return nil, kind, damage.New(context, err)
	}
	kind = ofMagic(kinds, data)
	body, err = kind.Decode(data)
	return body, kind, err
}

// peek returns the magic number and the version of the next frame, and a reader for the whole frame.
func peek(from io.Reader) (magic []byte, all io.Reader, err error) {
	magic = make([]byte, 12)
	if _, err := io.ReadFull(from, magic); err == io.EOF || errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, nil, damage.New(exportKind().Name, fmt.Errorf("truncated: %w", err))
	} else if err != nil {
		return nil, nil, fmt.Errorf("read the export: %w", err)
	}
	return magic, io.MultiReader(bytes.NewReader(magic), from), nil
}

// ofMagic returns the kind whose magic number and version data begins with. Otherwise it returns the first kind
// with that magic number, or the first of all.
func ofMagic(kinds []frame.Kind, data []byte) frame.Kind {
	for _, k := range kinds {
		if bytes.HasPrefix(data, binary.LittleEndian.AppendUint32(k.Magic[:], k.Version)) {
			return k
		}
	}
	if i := slices.IndexFunc(kinds, func(k frame.Kind) bool { return k.Is(data) }); i >= 0 {
		return kinds[i]
	}
	return kinds[0]
}

// unlock reads and decrypts the data key at the beginning of an encrypted export.
func (in *importer) unlock(from io.Reader) error {
	body, _, err := seal.WrappingKind().Read(from, nil)
	if err != nil {
		return err
	}
	w, err := seal.DecodeWrapping(body)
	if err != nil {
		return err
	}
	if in.key == nil {
		return fmt.Errorf("the export for key %.40q %w", w.Key, repository.ErrKeyMissing)
	}
	if w.Key != in.key.ID() {
		return fmt.Errorf("%s does not open the export; key %.40q does: %w", in.key, w.Key, repository.ErrWrongKey)
	}
	in.domain, err = w.Open(*in.key, exportOwner)
	return err
}

// decodeExportRun returns the bytes of a run, in buf if that is large enough, and the
// locations of its objects. The objects fill the run in order. Their ids are not set.
//
// On error: damage.
func decodeExportRun(decoder *pack.Decoder, body, buf []byte) (raw []byte, objects []pack.Object, err error) {
	name := exportRunKind().Name
	if len(body) < exportHead {
		return buf, nil, damage.New(name, fmt.Errorf("only %d bytes long", len(body)))
	}
	run := pack.Run{
		StoredLen: binary.LittleEndian.Uint32(body), RawLen: binary.LittleEndian.Uint32(body[4:]),
		CRC: binary.LittleEndian.Uint32(body[8:]), Algorithm: pack.Algorithm(body[14]),
	}
	count := int(binary.LittleEndian.Uint16(body[12:]))
	table := body[exportHead:]
	if body[15] != 0 || count > maxExportObjects || len(table) < count*exportEntry {
		return buf, nil, damage.New(name, fmt.Errorf("%d objects do not fit %d bytes", count, len(body)))
	}
	table, stored := table[:count*exportEntry], table[count*exportEntry:]
	raw, err = decoder.Decode(buf, run, stored)
	if err != nil {
		return buf, nil, damage.New(name, err)
	}
	if run.Algorithm == pack.Raw { // raw aliases the frame
		raw = append(buf[:0], raw...)
	}
	off := 0
	for i := range count {
		entry := binary.LittleEndian.Uint32(table[i*exportEntry:])
		length, kind := int(entry&(1<<24-1)), object.Kind(entry>>24)
		if !kind.Valid() || length == 0 || length > len(raw)-off {
			return raw, nil, damage.New(name, fmt.Errorf("object of kind %d has %d bytes, with %d left", kind, length, len(raw)-off))
		}
		objects = append(objects, pack.Object{Kind: kind, Offset: uint32(off), Length: uint32(length)})
		off += length
	}
	if off < len(raw) {
		return raw, nil, damage.New(name, fmt.Errorf("%d extra bytes after the last object", len(raw)-off))
	}
	return raw, objects, nil
}
