package container

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/source"
	"fermata/coordinator/spec"
	"fermata/internal/provenance"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Refill brings back what the cache has lost of a specification that Resolve has made. Only Caller is required.
type Refill struct {
	Caller Caller
	// From has sources of images that are tried before the recorded ones, and Otherwise those for a guest without.
	From, Otherwise []string
	// Saved returns the boot files that a checkpoint has of a guest.
	Saved func(ctx context.Context, guest string) (cache.BootContent, error)
	// SavedBinds writes the disk with bound files that a checkpoint has of a guest.
	SavedBinds func(ctx context.Context, guest string, to *os.File) error
	Progress   source.Progress
}

// Refilled is an image, the files that a guest binds, or a kernel with its RAM disk.
type Refilled struct {
	Kind  string   `json:"kind"` // image, bound-files or boot-files
	Paths []string `json:"paths"`
	State string   `json:"state"`
	From  string   `json:"from,omitempty"`
}

// The states of what is Refilled.
const (
	intact  = "intact"
	same    = "refilled"
	renewed = "renewed" // boot files, which now have the kernel and the init of today
)

// made is a guest that Resolve has made, with what all guests with its files have recorded.
type made struct {
	spec.Guest
	provenance.Record
}

func (m made) image() string    { return m.Disks[0].Path }
func (m made) boot() cache.Boot { return cache.Boot{Kernel: m.Kernel, Initrd: m.Initrd} }

// distinct returns the first guest for each key. That is the one with the record.
func distinct[K comparable](s *spec.Spec, key func(made) K) (all []made) {
	seen := map[K]bool{}
	for _, g := range s.Guests {
		if !IsResolved(g) || len(g.Disks) == 0 || !provenance.IsCached(g.Disks[0].Path) {
			continue
		}
		if m := (made{g, provenance.Parse(g.CloudInit.UserData)}); !seen[key(m)] {
			seen[key(m)], all = true, append(all, m)
		}
	}
	return all
}

// Images brings the images and bound files back, which is all that checkpoints and restarts need. It goes on
// after an error.
func (r Refill) Images(ctx context.Context, s *spec.Spec) (all []Refilled, err error) {
	for _, m := range distinct(s, made.image) {
		if done, failure := r.image(ctx, m); failure != nil {
			err = errors.Join(err, fmt.Errorf("image of guest %s: %w", m.Name, failure))
		} else {
			all = append(all, done)
		}
	}
	for _, m := range distinct(s, made.binds) {
		if m.binds() == "" {
			continue
		}
		if done, failure := r.binds(ctx, m); failure != nil {
			err = errors.Join(err, fmt.Errorf("bound files of guest %s: %w", m.Name, failure))
		} else {
			all = append(all, done)
		}
	}
	return all, err
}

// Image brings back the image that has had a path, without a specification.
func (r Refill) Image(ctx context.Context, path string) (Refilled, error) {
	return r.image(ctx, made{Guest: spec.Guest{Disks: []spec.Disk{{Path: path}}}})
}

func (r Refill) image(ctx context.Context, m made) (Refilled, error) {
	done := Refilled{Kind: "image", Paths: []string{m.image()}, State: intact}
	own, err := cache.Holding(m.image())
	if err != nil {
		return done, fault.WithHint(err, "at another site, a restart only needs fermata container pull "+
			text.Shown(text.Command(cmp.Or(m.Source, "SOURCE"))))
	}
	if r.Progress == nil {
		r.Progress = noProgress
	}
	var description []byte
	if recipe, err := readRecipe(m.Recipe); err == nil { // otherwise the cache may have it
		description = []byte(recipe.Image)
	}
	if whole, err := own.Whole(ctx, m.image(), description, r.Progress); whole || err != nil {
		return done, err
	}
	sources := slices.Concat(r.From, r.Otherwise)
	if m.Source != "" {
		sources = slices.Concat(r.From, []string{m.Source})
	}
	if len(sources) == 0 {
		return done, fault.WithHint(fault.New(fault.NotFound, "its source is not recorded"),
			"name it with --from")
	}
	var failures []error
	for _, name := range sources {
		err := r.convert(ctx, own, m.image(), description, name)
		if done.State, done.From = same, name; err == nil || ctx.Err() != nil {
			return done, err
		}
		failures = append(failures, fmt.Errorf("%s: %w", text.Shown(name), err))
	}
	remedy := "--from"
	if r.Saved == nil { // it is no "container refill"
		remedy = text.Shown(text.Command(provenance.Restore("SOURCE", m.image())...))
	}
	return done, fault.WithHint(errors.Join(failures...),
		"nothing was changed; any copy of the original will do for "+remedy)
}

func (r Refill) convert(ctx context.Context, own cache.Cache, path string, description []byte, name string) error {
	image, err := source.Open(ctx, name, r.Caller.Env.Getenv)
	if err != nil {
		return err
	}
	source.Notify(image, r.Caller.Env.Notice)
	r.Caller.Env.Notice("putting %s into the cache again", text.Shown(name))
	return errors.Join(own.Refill(ctx, path, description, image, r.Progress, func() {
		r.Caller.Env.Notice("waiting for another command, which converts the same image")
	}), image.Close())
}

// BootFiles brings the kernels and RAM disks back. It goes on after an error.
func (r Refill) BootFiles(ctx context.Context, s *spec.Spec) (all []Refilled, err error) {
	builder, err := r.Caller.newResolver()
	if err != nil {
		return nil, err
	}
	for _, m := range distinct(s, made.boot) {
		if done, failure := r.bootFiles(ctx, builder, m); failure != nil {
			err = errors.Join(err, fmt.Errorf("kernel and RAM disk of guest %s: %w", m.Name, failure))
		} else {
			all = append(all, done)
		}
	}
	return all, err
}

// bootFiles prefers the very same bytes. But a RAM disk has the init of its release, and modules of its kernel.
func (r Refill) bootFiles(ctx context.Context, builder *resolver, m made) (Refilled, error) {
	b := m.boot()
	done := Refilled{Kind: "boot-files", Paths: []string{b.Kernel, b.Initrd}, State: intact}
	own, err := cache.Holding(m.image())
	if err != nil {
		return done, err
	}
	if whole, err := b.Whole(); whole || err != nil {
		return done, err
	}
	built, unbuilt := builder.rebuild(ctx, m)
	if done.State, done.From = same, "this machine"; unbuilt == nil && own.Had(b, built) {
		return done, own.RefillBoot(b, built)
	}
	if r.Saved != nil {
		saved, err := r.Saved(ctx, m.Name)
		if err == nil && own.Had(b, saved) {
			done.From = "a checkpoint"
			return done, own.RefillBoot(b, saved)
		} else if err != nil && unbuilt != nil {
			unbuilt = fmt.Errorf("%w; no checkpoint gives them: %s", unbuilt, text.OneLine(err))
		}
	}
	if unbuilt != nil {
		return done, unbuilt
	}
	done.State = renewed
	return done, own.RefillBoot(b, built)
}

// rebuild makes the boot files of a guest as this release and this site would today.
func (r *resolver) rebuild(ctx context.Context, m made) (content cache.BootContent, err error) {
	recipe, err := readRecipe(m.Recipe)
	if err != nil {
		return content, err
	}
	image, is := cache.Described(m.image(), []byte(recipe.Image))
	if image.StopSignal, image.Service = recipe.StopSignal, recipe.Service; !is {
		return content, fault.New(fault.Mismatch, "their recipe is that of another image")
	}
	if r.programs.Init == nil {
		programs, err := r.site.Programs(ctx)
		if err != nil {
			return content, err
		}
		r.programs = programs
	}
	g := &spec.Guest{Container: &recipe.Container, CloudInit: &recipe.CloudInit, Kernel: recipe.Kernel}
	content, _, err = r.build(ctx, g, image, recipe.Use)
	return content, err
}
