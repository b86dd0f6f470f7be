package container

import (
	"context"
	"fmt"
	"strings"

	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/initramfs"
	"fermata/cmd/internal/container/kernel"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/container/site"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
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
func Resolve(ctx context.Context, op *verb.Operator, s *spec.Spec, use plan.Use) (out Resolved, err error) {
	if !s.HasContainers() {
		return out, nil
	}
	r := resolver{op: op, use: use, kernels: map[string]*kernel.Kernel{}, images: map[string]cache.Entry{}}
	if r.site, err = siteOf(op); err != nil {
		return out, err
	}
	if r.cache, err = openCache(r.site); err != nil {
		return out, err
	}
	if r.programs, err = r.site.Programs(ctx); err != nil {
		return out, err
	}
	boots := map[string]boot{} // equal guests share theirs
	for i := range s.Guests {
		g := &s.Guests[i]
		if g.Container == nil {
			continue
		}
		key := fmt.Sprintf("%#v %#v %q", *g.Container, *g.CloudInit, g.Kernel)
		b, made := boots[key]
		if !made {
			if b, err = r.prepare(ctx, g); err != nil {
				return out, fmt.Errorf("container %s: %w", text.Shown(g.Container.Image), err)
			}
			boots[key] = b
		}
		if b.apply(g); i == 0 && b.dir != "/" {
			out.Dir = b.dir
		}
	}
	for _, k := range r.kernels {
		out.Kernels = append(out.Kernels, k.Path)
	}
	return out, nil
}

// resolver reads each kernel and image once, so that all guests get the same one.
type resolver struct {
	op       *verb.Operator
	use      plan.Use
	site     site.Site
	cache    cache.Cache
	programs initramfs.Programs
	kernels  map[string]*kernel.Kernel // by the paths in the specification
	images   map[string]cache.Entry
}

// boot is the files of a container's guest.
type boot struct{ kernel, initrd, root, dir string }

func (b boot) apply(g *spec.Guest) {
	g.Kernel, g.Initrd, g.Cmdline = b.kernel, b.initrd, strings.TrimSpace(cmdline+" "+g.Cmdline)
	g.Disks = append([]spec.Disk{
		{Name: spec.ImageDisk, Path: b.root, Format: "raw", ReadOnly: true},
		{Name: spec.ChangesDisk, SizeBytes: g.Container.DiskBytes},
	}, g.Disks...)
	g.CloudInit, g.Container = &spec.CloudInit{User: plan.Login}, nil // the rest is in the plan
}

// IsResolved reports whether Resolve has made a guest of a container.
func IsResolved(g spec.Guest) bool {
	return g.CloudInit != nil && g.CloudInit.User == plan.Login && strings.HasPrefix(g.Cmdline, cmdline)
}

func (r *resolver) prepare(ctx context.Context, g *spec.Guest) (b boot, err error) {
	k, err := r.kernel(g.Kernel) // first, because a conversion may take long
	if err != nil {
		return b, err
	}
	image, known := r.images[g.Container.Image]
	if !known {
		if image, err = pull(ctx, r.op, r.cache, g.Container.Image); err != nil {
			return b, err
		}
		r.images[g.Container.Image] = image
	}
	content := initramfs.Content{Programs: r.programs, ChangesBytes: g.Container.DiskBytes}
	if content.Plan, err = planOf(g, image, r.use); err != nil {
		return b, err
	}
	var wishes []string
	if r.use.HasCommand() {
		wishes = []string{"fuse"} // for shared directories
	}
	if content.Modules, content.LateModules, err = k.Modules(image.FileSystem, wishes...); err != nil && g.Kernel == "" {
		return b, r.site.OtherKernel(err)
	} else if err != nil {
		return b, err
	}
	initrd, err := content.Build(ctx)
	if err != nil {
		return b, err
	}
	b.root, b.dir = image.Path, content.Plan.Dir
	if b.kernel, err = r.cache.Put("kernel", k.Image); err != nil {
		return b, err
	}
	b.initrd, err = r.cache.Put("initrd", initrd)
	return b, err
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
