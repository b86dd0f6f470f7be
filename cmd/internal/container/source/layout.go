package source

import (
	"path"
	"regexp"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/protocol/fault"
)

const indexFile = "index.json"

// layout is the store of an OCI layout.
type layout struct{ files }

func (l layout) manifest(d v1.Descriptor) ([]byte, error) { return verified(l, d) }

func blobName(digest v1.Hash) string { return path.Join("/blobs", digest.Algorithm, digest.Hex) }

func (l layout) blob(d v1.Descriptor) (blob, error) {
	b, err := need(l.files, blobName(d.Digest)[1:])
	if err == nil && b.size != d.Size {
		err = fault.New(fault.Corrupt, "it is damaged or truncated: its part %s has %d bytes instead of %d",
			d.Digest, b.size, d.Size)
	}
	return b, err
}

func openLayout(f files, list []byte, tag string) (Image, error) {
	entries, err := imagesOf(layout{f}, list, tag)
	if err == nil {
		entries, err = choose(entries, tag, describe)
	}
	if err != nil {
		return nil, err
	}
	return resolve(layout{f}, manifest{Manifests: entries})
}

// These annotations of an entry hold its tag, and the whole name that containerd adds.
const tagKey, nameKey = "org.opencontainers.image.ref.name", "io.containerd.image.name"

func tagsOf(d v1.Descriptor) []string {
	tags := []string{d.Annotations[tagKey], d.Annotations[nameKey]}
	return slices.DeleteFunc(slices.Compact(tags), func(tag string) bool { return tag == "" })
}

func describe(d v1.Descriptor) (tags []string, digest string) { return tagsOf(d), d.Digest.String() }

// referrerTag is how cosign and ORAS name what they attach to an image.
var referrerTag = regexp.MustCompile(`(^|:)sha256-[0-9a-f]{64}(\.\w+)?$`)

// imagesOf returns the entries of an index, without the signatures, attestations and other artifacts that nobody has
// asked for. If there is nothing else, they stay, so that the refusal says what they are.
func imagesOf(l layout, list []byte, wanted string) ([]v1.Descriptor, error) {
	index, err := decode[manifest](list)
	if err != nil || len(index.Manifests) < 2 {
		return index.Manifests, err
	}
	images := slices.DeleteFunc(slices.Clone(index.Manifests), func(d v1.Descriptor) bool {
		if tags := tagsOf(d); len(tags) > 0 {
			return referrerTag.MatchString(tags[0]) && !slices.Contains(tags, wanted)
		}
		if isMarked(d) {
			return d.Platform.OS == "unknown"
		}
		if d.Annotations["io.containerd.manifest.subject"] != "" {
			return true
		}
		m, err := manifestOf(l, d) // one that cannot be read may be the image
		return err == nil && (m.Subject != nil || m.Manifests == nil && !m.Config.MediaType.IsConfig())
	})
	if len(images) == 0 {
		return index.Manifests, nil
	}
	return images, nil
}
