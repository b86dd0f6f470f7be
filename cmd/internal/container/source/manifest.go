package source

import (
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// maxIndexes limits how deeply indexes may be nested.
const maxIndexes = 4

// store has the parts of OCI images.
type store interface {
	manifest(v1.Descriptor) ([]byte, error)
	blob(v1.Descriptor) (blob, error)
	io.Closer
}

// manifest is that of an image, or an index of Manifests.
type manifest struct {
	Manifests []v1.Descriptor
	Config    v1.Descriptor
	Layers    []v1.Descriptor
}

// resolve returns the image that a manifest has for guests.
func resolve(s store, m manifest) (Image, error) {
	for range maxIndexes {
		if m.Manifests == nil {
			break
		}
		chosen, err := forGuests(m.Manifests)
		if err != nil {
			return nil, err
		}
		data, err := s.manifest(chosen)
		if err != nil {
			return nil, err
		}
		if m, err = decode[manifest](data); err != nil {
			return nil, err
		}
	}
	if kind := m.Config.MediaType; kind != types.OCIConfigJSON && kind != types.DockerConfigJSON {
		return nil, fault.New(fault.Invalid, "it is no container image of today's formats: its configuration has the type %q",
			text.Clip(string(kind), 200))
	}
	var layers []blob
	for _, d := range m.Layers {
		if strings.HasSuffix(string(d.MediaType), "+encrypted") {
			return nil, errEncrypted
		}
		layer, err := s.blob(d)
		if err != nil {
			return nil, err
		}
		layers = append(layers, layer)
	}
	config, err := verified(s, m.Config)
	if err != nil {
		return nil, err
	}
	return newLayered(config, layers, s)
}

// verified reads a document.
func verified(s store, d v1.Descriptor) ([]byte, error) {
	b, err := s.blob(d)
	if err != nil {
		return nil, err
	}
	data, err := b.read()
	if err != nil {
		return nil, err
	}
	return data, verify(data, d)
}

func verify(document []byte, d v1.Descriptor) error {
	if fmt.Sprintf("sha256:%x", sha256.Sum256(document)) != d.Digest.String() {
		return fault.New(fault.Corrupt, "its part %s is damaged", d.Digest)
	}
	return nil
}

// forGuests chooses an entry of an index: the first for the architecture, which is the one without special needs.
func forGuests(all []v1.Descriptor) (v1.Descriptor, error) {
	var others []string
	var unmarked []v1.Descriptor
	for _, d := range all {
		switch p := d.Platform; {
		case p == nil:
			unmarked = append(unmarked, d)
		case wantArchitecture(p.OS, p.Architecture) == nil && (p.Variant == "" || p.Variant == "v1"):
			return d, nil
		case p.OS != "unknown": // an attestation
			others = append(others, p.String())
		}
	}
	isVariant := func(d v1.Descriptor) bool {
		return d.Platform != nil && wantArchitecture(d.Platform.OS, d.Platform.Architecture) == nil
	}
	switch i := slices.IndexFunc(all, isVariant); {
	case i >= 0:
		return all[i], nil
	case len(unmarked) == 1:
		return unmarked[0], nil
	case len(others) > 0:
		return v1.Descriptor{}, fault.New(fault.Mismatch, "it is for %s, but guests run linux/%s",
			text.Shown(text.Clip(strings.Join(others, ", "), 200)), architecture)
	}
	return v1.Descriptor{}, fault.New(fault.Invalid, "its index has %d images, and does not say for which machines",
		len(unmarked))
}
