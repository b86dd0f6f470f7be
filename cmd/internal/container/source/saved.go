package source

import (
	"errors"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/protocol/fault"
)

// saved is an image in the output of "docker save".
type saved struct {
	Config           string
	RepoTags, Layers []string
}

// openSaved prefers this list, which has the tags, to the index that newer versions of Docker add. But containerd,
// which writes both for them, puts only one platform of each image into the list.
func openSaved(f files, list []byte, tag string) (Image, error) {
	all, err := decode[[]saved](list)
	if err != nil {
		return nil, errNoImage
	}
	chosen, err := choose(all, tag, func(s saved) ([]string, string) { return s.RepoTags, s.Config })
	if fault.ClassOf(err) == fault.NotFound {
		if index, indexErr := readList(f, indexFile); indexErr == nil {
			if image, indexErr := openLayout(f, index, tag); fault.ClassOf(indexErr) != fault.NotFound {
				return image, indexErr
			}
		}
	}
	if err != nil {
		return nil, err
	}
	var images []Image
	for _, s := range chosen {
		image, failure := s.open(f)
		if failure == nil {
			images = append(images, image)
		} else if err = failure; fault.ClassOf(err) != fault.Mismatch {
			return nil, err
		}
	}
	switch len(images) {
	case 0:
		return otherPlatform(f, chosen[0], len(all) == len(chosen), err)
	case 1:
		return images[0], nil
	}
	return nil, fault.New(fault.Invalid, "it has several images that no tag tells apart; save only one")
}

func (s saved) open(f files) (Image, error) {
	var parts []blob
	for _, name := range append(slices.Clone(s.Layers), s.Config) {
		part, err := need(f, name)
		if err != nil {
			return nil, err
		}
		parts = append(parts, part)
	}
	config, err := parts[len(parts)-1].read()
	if err != nil {
		return nil, err
	}
	return newLayered(config, parts[:len(parts)-1], f)
}

// otherPlatform looks into the index for what the list has only for another machine. isAlone says that the list has no
// other image.
func otherPlatform(f files, s saved, isAlone bool, mismatch error) (Image, error) {
	mismatch = fault.WithHint(mismatch, "pull or build it with --platform linux/"+architecture+", and save it again")
	list, err := readList(f, indexFile)
	if errors.Is(err, errNoImage) {
		return nil, mismatch
	} else if err != nil {
		return nil, err
	}
	entries, err := imagesOf(layout{f}, list, "")
	if err != nil {
		return nil, err
	}
	entries = slices.DeleteFunc(entries, func(d v1.Descriptor) bool {
		name := d.Annotations[nameKey]
		if name == "" {
			return !isAlone && !slices.Contains(s.RepoTags, d.Annotations[tagKey])
		}
		return !slices.ContainsFunc(s.RepoTags, func(tag string) bool { return familiar(tag) == familiar(name) })
	})
	if entries, err = choose(entries, "", describe); fault.ClassOf(err) == fault.NotFound {
		return nil, mismatch
	} else if err != nil {
		return nil, err
	}
	image, err := resolve(layout{f}, manifest{Manifests: entries})
	// The index is the registry's, and also names the platforms that were never pulled.
	if errors.Is(err, errIncomplete) || fault.ClassOf(err) == fault.Mismatch {
		return nil, mismatch
	}
	return image, err
}
