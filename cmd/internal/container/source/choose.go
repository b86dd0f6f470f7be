package source

import (
	"fmt"
	"slices"
	"strings"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// choose returns the images that have a tag. Without one, all must have the same tags, or be the same image.
func choose[T any](all []T, tag string, describe func(T) (tags []string, digest string)) ([]T, error) {
	if len(all) == 0 {
		return nil, fault.New(fault.NotFound, "it has no image")
	}
	var chosen []T
	var known []string
	best, untagged := 1, 0
	for _, image := range all {
		tags, _ := describe(image)
		if len(tags) == 0 {
			untagged++
		} else {
			known = append(known, strings.Join(tags, " or "))
		}
		if fit := fitOf(tags, tag); fit > best {
			best, chosen = fit, []T{image}
		} else if fit == best {
			chosen = append(chosen, image)
		}
	}
	hint := "leave the tag out, because it has none"
	if len(known) > 0 {
		hint = "add one of these after a colon, as in oci:PATH:TAG or docker-archive:PATH:TAG: " +
			text.Shown(text.Clip(strings.Join(slices.Compact(slices.Sorted(slices.Values(known))), ", "), 400))
		if untagged > 0 {
			hint += fmt.Sprintf(" (and it has %d without a tag)", untagged)
		}
	}
	if len(chosen) == 0 {
		return nil, fault.WithHint(fault.New(fault.NotFound, "it has no image %s", text.Shown(tag)), hint)
	}
	firstTags, firstDigest := describe(chosen[0])
	oneName, oneImage := true, true
	for _, image := range chosen {
		tags, digest := describe(image)
		oneName, oneImage = oneName && slices.Equal(tags, firstTags), oneImage && digest == firstDigest
	}
	switch {
	case oneImage:
		return chosen[:1], nil
	case oneName:
		return chosen, nil
	}
	return nil, fault.WithHint(fault.New(fault.Invalid, "it has several images"), hint)
}

// fitOf is greater the more exactly one of an image's tags is the wanted one, and 0 if none is.
func fitOf(tags []string, wanted string) int {
	if wanted == "" {
		return 1
	}
	ways := []func(has, wanted string) bool{
		func(has, wanted string) bool { return has == wanted },
		func(has, wanted string) bool { return familiar(has) == familiar(wanted) },
		func(has, wanted string) bool { return has == "localhost/"+wanted }, // as Podman names what it builds
		func(has, wanted string) bool { return strings.HasSuffix(has, "/"+wanted) },
	}
	for i, fits := range ways {
		for j, name := range []string{wanted, wanted + ":latest"} {
			if slices.ContainsFunc(tags, func(has string) bool { return fits(has, name) }) {
				return 2*(len(ways)-i) - j
			}
		}
	}
	return 0
}

// familiar returns a name as Docker shows it.
func familiar(name string) string {
	if short, is := strings.CutPrefix(name, "docker.io/"); is {
		return strings.TrimPrefix(short, "library/")
	}
	return name
}
