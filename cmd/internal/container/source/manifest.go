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
	Subject   *struct{} // the image to which an artifact is attached
}

func manifestOf(s store, d v1.Descriptor) (manifest, error) {
	data, err := s.manifest(d)
	if err != nil {
		return manifest{}, err
	}
	return decode[manifest](data)
}

// resolve returns the image that a manifest has for guests.
func resolve(s store, m manifest) (Image, error) {
	for range maxIndexes {
		if m.Manifests == nil {
			break
		}
		chosen, err := forGuests(s, m.Manifests)
		if err == nil {
			m, err = manifestOf(s, chosen)
		}
		if err != nil {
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
		if d.MediaType == overlayLayer {
			return nil, fault.WithHint(fault.New(fault.Invalid, "it has an overlay, whose changes would be missing"),
				"singularity overlay seal makes a layer of it")
		}
		layer, err := s.blob(d)
		if err != nil {
			return nil, err
		}
		layer.isSquashfs = d.MediaType == squashfsLayer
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

func isMarked(d v1.Descriptor) bool {
	return d.Platform != nil && d.Platform.OS+d.Platform.Architecture != ""
}

// platformOf returns what the configuration of an image says, or nil if it has none that can be read.
func platformOf(s store, d v1.Descriptor) *v1.Platform {
	m, err := manifestOf(s, d)
	if err != nil || !m.Config.MediaType.IsConfig() {
		return nil
	}
	data, err := verified(s, m.Config)
	if err != nil {
		return nil
	}
	config, err := decode[v1.ConfigFile](data)
	if err != nil {
		return nil
	}
	return config.Platform()
}

// onlyForGuests returns the image for guests among several of which the index says nothing, if it is certain.
func onlyForGuests(s store, all []v1.Descriptor) (only v1.Descriptor, _ bool) {
	found := 0
	for _, d := range all {
		switch p := platformOf(s, d); {
		case p == nil:
			return d, false
		case wantArchitecture(p.OS, p.Architecture) == nil:
			only, found = d, found+1
		}
	}
	return only, found == 1
}

// forGuests chooses an entry of an index: the first for the architecture, which is the one without special needs.
func forGuests(s store, all []v1.Descriptor) (v1.Descriptor, error) {
	var others []string
	var unmarked []v1.Descriptor
	for _, d := range all {
		switch p := d.Platform; {
		case !isMarked(d):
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
	if i := slices.IndexFunc(all, isVariant); i >= 0 {
		return all[i], nil
	}
	if len(unmarked) == 1 {
		return unmarked[0], nil
	}
	if only, is := onlyForGuests(s, unmarked); is {
		return only, nil
	}
	if len(others) > 0 {
		return v1.Descriptor{}, fault.New(fault.Mismatch, "it is for %s, but guests run linux/%s",
			text.Shown(text.Clip(strings.Join(others, ", "), 200)), architecture)
	}
	return v1.Descriptor{}, fault.New(fault.Invalid, "its index has %d images, and does not say for which machines",
		len(unmarked))
}
