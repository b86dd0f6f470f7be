package container

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"fermata/cmd/internal/container/bound"
	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/initramfs"
	"fermata/cmd/internal/container/kernel"
	"fermata/cmd/internal/container/pid1/testimony"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/container/site"
	"fermata/coordinator/spec"
	"fermata/internal/provenance"
	"fermata/protocol/text"
)

// cmdline has no_timer_check because that check can fail when a guest has to wait for a processor.
const cmdline = "console=ttyS0 quiet no_timer_check cryptomgr.notests"

// Resolved is what a caller may need to know of the containers in a specification.
type Resolved struct {
	Kernels []string // the paths from which they were copied
	Dir     string   // the directory in which the first guest's programs start, unless that is a home or the root
}

// Resolve turns the containers of a specification into ordinary guests. It converts the images that the cache lacks.
func (c Caller) Resolve(ctx context.Context, s *spec.Spec, use plan.Use) (out Resolved, err error) {
	if !s.HasContainers() {
		return out, nil
	}
	r, err := c.newResolver()
	if err != nil {
		return out, err
	}
	own, err := c.openCache(r.site)
	if err != nil {
		return out, err
	}
	if r.programs, err = r.site.Programs(ctx); err != nil {
		return out, err
	}
	var all []recorded
	boots := map[string]boot{} // equal guests share theirs
	for i := range s.Guests {
		g := &s.Guests[i]
		if g.Container == nil {
			continue
		}
		written, err := json.Marshal(recipe{Container: *g.Container, CloudInit: *g.CloudInit, Kernel: g.Kernel})
		if err != nil {
			return out, err
		}
		key := string(written)
		b, made := boots[key]
		if !made {
			if b, err = r.prepare(ctx, own, g, use); err != nil {
				return out, fmt.Errorf("container %s: %w", text.Shown(g.Container.Image), err)
			}
			boots[key] = b
		}
		all = append(all, recorded{g, b.record, !made})
		if b.apply(g); i == 0 && b.dir != "/" {
			out.Dir = b.dir
		}
	}
	for _, k := range r.kernels {
		out.Kernels = append(out.Kernels, k.Path)
	}
	if !record(s, all) {
		c.Env.Notice("the specification has no room for all that would mend the cache after a purge")
	}
	return out, nil
}

// resolver reads each kernel and image once, so that all guests get the same one.
type resolver struct {
	caller   Caller
	site     site.Site
	programs initramfs.Programs
	kernels  map[string]*kernel.Kernel // by the paths in the specification
	images   map[string]cache.Entry
}

func (c Caller) newResolver() (r *resolver, err error) {
	r = &resolver{caller: c, kernels: map[string]*kernel.Kernel{}, images: map[string]cache.Entry{}}
	r.site, err = c.site()
	return r, err
}

// boot is the files of a container's guest.
type boot struct {
	cache.Boot
	root, dir string
	binds     string // empty: none
	record    provenance.Record
}

func (b boot) apply(g *spec.Guest) {
	g.Kernel, g.Initrd, g.Cmdline = b.Kernel, b.Initrd, strings.TrimSpace(cmdline+" "+g.Cmdline)
	g.Disks = append([]spec.Disk{
		{Name: spec.ImageDisk, Path: b.root, Format: "raw", ReadOnly: true},
		{Name: spec.ChangesDisk, SizeBytes: g.Container.DiskBytes},
	}, g.Disks...)
	if b.binds != "" { // last, so that the guest's own disks keep their devices
		g.Disks = append(g.Disks, spec.Disk{Name: spec.BindsDisk, Path: b.binds, Format: "raw", ReadOnly: true})
	}
	g.CloudInit, g.Container = &spec.CloudInit{User: plan.Login}, nil // the rest is in the plan
}

// IsResolved reports whether Resolve has made a guest of a container.
func IsResolved(g spec.Guest) bool {
	return g.CloudInit != nil && g.CloudInit.User == plan.Login && strings.HasPrefix(g.Cmdline, cmdline)
}

func (r *resolver) prepare(ctx context.Context, own cache.Cache, g *spec.Guest, use plan.Use) (b boot, err error) {
	if _, err := r.kernel(g.Kernel); err != nil { // first, because a conversion may take long
		return b, err
	}
	if b.binds, err = putBinds(ctx, own, g.Container); err != nil {
		return b, err
	}
	image, known := r.images[g.Container.Image]
	if !known {
		if image, err = r.caller.pull(ctx, own, g.Container.Image, use); err != nil {
			return b, err
		}
		r.images[g.Container.Image] = image
	}
	content, p, err := r.build(ctx, g, image, use)
	if err != nil {
		return b, err
	}
	b.root, b.dir = image.Path, p.Dir
	if b.record, err = recordOf(g, image, use); err != nil {
		return b, err
	}
	b.Boot, err = own.PutBoot(content)
	return b, err
}

// build makes the boot files of a container. All that it takes from its arguments must be in a recipe.
func (r *resolver) build(ctx context.Context, g *spec.Guest, image cache.Entry,
	use plan.Use) (out cache.BootContent, p plan.Plan, err error) {
	k, err := r.kernel(g.Kernel)
	if err != nil {
		return out, p, err
	}
	if p, err = planOf(g, image, use); err != nil {
		return out, p, err
	}
	content := initramfs.Content{Programs: r.programs, Plan: p, ChangesBytes: g.Container.DiskBytes}
	var wishes []string
	if use.HasCommand() || slices.Contains(g.Container.Env, testimony.DirVariable) {
		wishes = []string{kernel.ForShares}
	}
	if use == plan.Service || p.Restart.AfterFailure {
		wishes = append(wishes, kernel.ForRestarts)
	}
	fileSystems := image.FileSystem
	if len(g.Container.Binds()) > 0 {
		fileSystems += " " + bound.FileSystem
	}
	if content.Modules, content.LateModules, err = k.Modules(fileSystems, wishes...); err != nil && g.Kernel == "" {
		return out, p, r.site.OtherKernel(err)
	} else if err != nil {
		return out, p, err
	}
	out.Kernel = k.Image
	out.Initrd, err = content.Build(ctx)
	return out, p, err
}

func (r *resolver) kernel(path string) (k *kernel.Kernel, err error) {
	switch k = r.kernels[path]; {
	case k != nil:
	case path == "":
		k, err = r.site.OpenKernel()
	default:
		k, err = kernel.Open(path)
	}
	r.kernels[path] = k
	return k, err
}
