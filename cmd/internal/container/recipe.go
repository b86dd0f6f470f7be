package container

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/imagestore"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/container/source"
	"fermata/coordinator/spec"
	"fermata/internal/provenance"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

// recipe is what the boot files of a guest are made from, apart from what the site provides. It has what the user and
// the image have said, and not the plan, so that any later release can make a plan for its own init.
//
// Checkpoints store it as JSON, so no field here or in the types of spec may get another name or meaning.
type recipe struct {
	Container  spec.Container `json:"container"`
	CloudInit  spec.CloudInit `json:"cloud_init"`
	Kernel     string         `json:"kernel"` // empty: the site's
	Use        plan.Use       `json:"use"`
	Image      string         `json:"image"` // its description in the cache
	StopSignal string         `json:"stop_signal"`
	Service    source.Service `json:"service,omitzero"`
}

// maxRecipeBytes bounds a recipe when it is unpacked.
const maxRecipeBytes = 32 << 20

func recordOf(g *spec.Guest, image cache.Entry, use plan.Use) (r provenance.Record, err error) {
	if r.Source, err = lastingName(g.Container.Image, image.Identity); err != nil {
		return r, err
	}
	description, err := image.Description()
	if err != nil {
		return r, err
	}
	c := *g.Container
	if !strings.Contains(c.Image, ":") { // the plan has its path
		c.Image = r.Source
	}
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	err = json.NewEncoder(z).Encode(recipe{
		c, *g.CloudInit, g.Kernel, use, string(description), image.StopSignal, image.Service,
	})
	err = errors.Join(err, z.Close())
	r.Recipe = packed.Bytes()
	return r, err
}

// readRecipe refuses one with fields that this release would ignore.
func readRecipe(packed []byte) (r recipe, err error) {
	if len(packed) == 0 {
		return r, fault.New(fault.NotFound, "the specification does not record what they were made from")
	}
	z, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return r, fault.Wrap(fault.Corrupt, err, "read their recipe")
	}
	plain, err := io.ReadAll(io.LimitReader(z, maxRecipeBytes))
	if err != nil {
		return r, fault.Wrap(fault.Corrupt, err, "read their recipe")
	}
	decoder := json.NewDecoder(bytes.NewReader(plain))
	decoder.DisallowUnknownFields()
	return r, fault.Wrap(fault.Mismatch, decoder.Decode(&r), "their recipe is of a newer release")
}

// transport begins the name of an image, unless that is only a path.
var transport = regexp.MustCompile(`^(?:(oci|oci-archive|docker-archive):(?://)?|[a-z][a-z0-9+-]*://)`)

// lastingName returns a name for an image that does not depend on the working directory, or on where a tag points.
func lastingName(name, identity string) (string, error) {
	if store, _, is := imagestore.Parse(name); is {
		return store.Source("sha256:" + identity), nil
	}
	found := transport.FindStringSubmatch(name)
	switch _, absent := os.Stat(name); {
	case absent == nil || found == nil:
		return typed.Abs(name)
	case found[1] != "":
		path := name[len(found[0]):]
		if filepath.IsAbs(path) {
			return name, nil
		}
		path, err := typed.Abs(path)
		return found[1] + ":" + path, err
	case found[0] == "docker://" && !strings.Contains(name, "@"): // the syntax has no place for credentials
		return name + "@sha256:" + identity, nil
	}
	return name, nil
}

// recorded is a guest that Resolve has made.
type recorded struct {
	guest *spec.Guest
	provenance.Record
	first bool // of those with its boot files
}

// record writes the records into their guests, and reports whether all have fitted. A specification that would do
// without them must not fail because of them.
func record(s *spec.Spec, all []recorded) (whole bool) {
	// The coordinator adds machine types, processors and policies.
	room := spec.MaxBytes - 4<<10 - 128*len(s.Guests)
	const everyGuest, onlySources, nothing = 0, 2, 3 // at level 1, equal guests share one record
	for level := everyGuest; ; level++ {
		whole = level < onlySources
		for _, r := range all {
			if fits := len(r.UserData()) <= spec.MaxUserData; !r.first || !fits || level >= onlySources {
				r.Recipe, whole = nil, whole && fits
			}
			if r.guest.CloudInit.UserData = ""; level == everyGuest || r.first && level < nothing {
				r.guest.CloudInit.UserData = r.UserData()
			}
		}
		if written, err := s.Encode(); err == nil && len(written) <= room || level == nothing {
			return whole
		}
	}
}
