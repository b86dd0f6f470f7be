package manifest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"

	"fermata/imageio/damage"
	"fermata/imageio/frame"
)

// MaxBodyBytes is the size of the largest manifest that all releases read.
const MaxBodyBytes = 64 << 20

// MaxLargeBodyBytes limits the memory that a manifest can make a reader allocate. That of 10,000 guests with 16 GiB of
// data each takes about half of it.
const MaxLargeBodyBytes = 256 << 20

const maxTombstoneBody = 16 << 10

// newestVersion is the newest version of manifests.
const newestVersion = 4

// manifestKind returns the record of a manifest of the given version. The versions differ only in
// the kinds of images and guests that they may list.
func manifestKind(version uint32) frame.Kind {
	return frame.Kind{Name: "manifest", Magic: [8]byte{'F', 'M', 'M', 'A', 'N', 'I', 'F', 'S'}, Version: version, MaxBody: MaxLargeBodyBytes}
}

// version returns the first version whose readers know all images and guests of m.
func (m *Manifest) version() uint32 {
	version := uint32(1)
	for _, g := range m.Guests {
		if g.PoweredOff {
			return 4
		}
		for _, o := range g.Objects {
			switch o.Kind {
			case KindDiskBase:
				version = 3
			case KindDiskData, KindDiskMap:
				version = max(version, 2)
			}
		}
	}
	return version
}

func tombstoneKind() frame.Kind {
	return frame.Kind{Name: "tombstone", Magic: [8]byte{'F', 'M', 'T', 'O', 'M', 'B', 'S', 'T'}, Version: 1, MaxBody: maxTombstoneBody}
}

// MaxRecordLen is the length of the largest outcome record.
func MaxRecordLen() int64 { return manifestKind(1).MaxLen() }

// Encode returns the record of m. It decodes the record again and compares the
// result before it returns. The record depends only on m, so a repeated commit
// can be recognised. JSON in opaque fields keeps its value, but not its white
// space.
func Encode(m *Manifest) ([]byte, error) {
	if err := m.Validate(); err != nil {
		return nil, fmt.Errorf("manifest %s@%d: %w", m.Cluster, m.Epoch, err)
	}
	data, err := encode(manifestKind(m.version()), m)
	if err != nil {
		return nil, fmt.Errorf("manifest %s@%d: %w", m.Cluster, m.Epoch, err)
	}
	back, err := Decode(data)
	if err != nil {
		return nil, fmt.Errorf("manifest %s@%d: decode it again: %w", m.Cluster, m.Epoch, err)
	}
	again, err := encode(manifestKind(back.version()), back)
	if err != nil || !bytes.Equal(again, data) {
		return nil, fmt.Errorf("manifest %s@%d: %w", m.Cluster, m.Epoch, errors.Join(errors.New("does not decode to what was encoded"), err))
	}
	return data, nil
}

// Decode decodes the record of a manifest.
//
// On error: damage, or frame.ErrNewerFormat.
func Decode(data []byte) (*Manifest, error) {
	body, err := manifestKind(1).Decode(data)
	for version := uint32(2); version <= newestVersion && errors.Is(err, frame.ErrNewerFormat); version++ {
		body, err = manifestKind(version).Decode(data)
	}
	if err != nil {
		return nil, err
	}
	m := new(Manifest)
	if err := json.Unmarshal(body, m); err != nil {
		return nil, damage.New("manifest", err)
	}
	if err := m.Validate(); err != nil {
		return nil, damage.New("manifest", err)
	}
	return m, nil
}

// IsTombstone reports whether data is the record of a tombstone rather than of
// a manifest.
func IsTombstone(data []byte) bool { return tombstoneKind().Is(data) }

// EncodeTombstone returns the record of t.
func EncodeTombstone(t Tombstone) ([]byte, error) {
	t.Reason = cut(t.Reason)
	if err := t.Validate(); err != nil {
		return nil, fmt.Errorf("tombstone %s@%d: %w", t.Cluster, t.Epoch, err)
	}
	data, err := encode(tombstoneKind(), t)
	if err != nil {
		return nil, fmt.Errorf("tombstone %s@%d: %w", t.Cluster, t.Epoch, err)
	}
	if back, err := DecodeTombstone(data); err != nil || back != t {
		return nil, fmt.Errorf("tombstone %s@%d: %w", t.Cluster, t.Epoch, errors.Join(errors.New("does not decode to what was encoded"), err))
	}
	return data, nil
}

// DecodeTombstone decodes the record of a tombstone.
//
// On error: damage, or frame.ErrNewerFormat.
func DecodeTombstone(data []byte) (Tombstone, error) {
	body, err := tombstoneKind().Decode(data)
	if err != nil {
		return Tombstone{}, err
	}
	var t Tombstone
	if err := json.Unmarshal(body, &t); err != nil {
		return Tombstone{}, damage.New("tombstone", err)
	}
	if err := t.Validate(); err != nil {
		return Tombstone{}, damage.New("tombstone", err)
	}
	return t, nil
}

func encode(kind frame.Kind, v any) ([]byte, error) {
	var body bytes.Buffer
	e := json.NewEncoder(&body)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return nil, err
	}
	return kind.Encode(bytes.TrimSuffix(body.Bytes(), []byte("\n")))
}
