// Package container turns containers into ordinary guests, and has the command "container". Its packages are:
//
//	source      reads images
//	rootfs      flattens their layers
//	cache       keeps the results, and boot files
//	site        the settings, and the programs of this machine
//	kernel      a kernel and its modules
//	initramfs   the RAM disk of a guest
//	plan        what that tells the init
//	pid1        the init, which runs in the guest
package container

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/site"
	"fermata/cmd/internal/container/source"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/setting"
	"fermata/cmd/internal/share"
	"fermata/cmd/internal/verb"
	"fermata/protocol/text"
)

const pullHelp = `Convert the image of a container into the file system from which its guests run.
Commands that start containers do that by themselves, but a compute node may not
reach a registry. It needs no root, container engine or coordinator. SOURCE is
one of these:

  PATH                       a SIF or OCI-SIF, enroot's .sqsh, an old .simg,
                             an OCI layout or archive, or "docker save"
  oci:PATH:TAG               one of several images in a layout or archive
  docker-archive:PATH:TAG    the same for "docker save"
  docker://NAME              in a registry, with TLS unless it is on loopback

A registry gets the credentials that Apptainer, Podman or Docker has for it. A
tag always needs the registry, but a cached NAME@sha256:DIGEST does not. That is
the registry's digest, and not the one in the output, which is the image's ID.
A download goes on after a broken connection. If the command fails or is ended,
the next one within two days continues it.

The result goes to a cache: a directory of yours, or root's with the mode 1777.
Each user has a private one in it. An image is converted only once, even if many
commands ask for it at the same time. No command removes an image, because
checkpoints may depend on it. If a purge has, --restore brings back the very
bytes that a checkpoint needs, or fails.

The image must be for linux/amd64, and not encrypted. All its layers together
may have 256 GiB and 2,000,000 files. Converting needs up to 256 MiB of RAM,
or more for a layer from "zstd --long" or with a large dictionary of xz.`

// Command returns the command "container" with its subcommands.
func Command(op *verb.Operator, more ...*cobra.Command) *cobra.Command {
	var shared, lost string
	c := &cobra.Command{
		Use:   "pull SOURCE",
		Short: "Convert a container image into a disk, and keep it in a cache",
		Long:  pullHelp,
		Example: `  fermata container pull solver.sif --cache /shared/containers
  fermata container pull docker://debian:12 -o json`,
		Args: verb.Names("SOURCE"),
		RunE: func(c *cobra.Command, args []string) error {
			op.Env.OnInterrupt("the cache gets no image, but the next pull continues a download")
			if lost != "" {
				return restore(c.Context(), op, args[0], lost)
			}
			var e cache.Entry
			own, err := cacheFor(op, shared)
			if err == nil {
				e, err = pull(c.Context(), op, own, args[0])
			}
			if err != nil {
				return verb.Attempt("pull "+text.Shown(args[0]), app.Cause(c.Context(), err))
			}
			return op.Print(pulled{e, e.Path})
		},
	}
	c.Flags().StringVar(&shared, "cache", "", "`DIR` (default: the site's)")
	c.Flags().StringVar(&lost, "restore", "", "`PATH` of an image that a purge has taken")
	c.MarkFlagsMutuallyExclusive("cache", "restore")
	return verb.Group("container", "Turn container images into disks", append(more, op.Follows(c))...)
}

func siteOf(op *verb.Operator) (site.Site, error) {
	lab := op.Remote.Lab
	if len(op.Remote.Coordinator) > 0 { // which wins, as in remote.Options.Resolve
		lab = ""
	} else if lab == "" && op.Env.Getenv(remote.EnvCoordinator) == "" {
		lab = op.Env.Getenv(remote.EnvLab)
	}
	return site.Read(cmp.Or(op.Remote.ConfigDir, remote.ConfigDir), lab, op.Env.Getenv)
}

// SiteBinds returns the directories that the site gives to all containers of "fermata run".
func SiteBinds(op *verb.Operator) ([]share.Bind, error) {
	s, err := siteOf(op)
	if err != nil {
		return nil, err
	}
	return s.SharedDirs()
}

// cacheFor opens the user's directory in shared or, if that is empty, in the site's cache.
func cacheFor(op *verb.Operator, shared string) (cache.Cache, error) {
	s, err := siteOf(op)
	if err != nil {
		return "", err
	}
	s.Cache = cmp.Or(setting.Path(shared), s.Cache)
	return openCache(op, s)
}

// openCache gives a user who has neither a site's cache nor an installation the one in the private directory.
func openCache(op *verb.Operator, s site.Site) (cache.Cache, error) {
	if own, applies := op.Remote.OwnLab(op.Env.Getenv); applies && s.Cache == "" {
		if err := own.Home.Make(); err != nil {
			return "", err
		}
		s.Cache = setting.Path(own.Home.Cache())
	}
	shared, err := s.CacheDir()
	if err != nil {
		return "", err
	}
	return cache.Open(shared, cache.Trust(s.HasCacheOfLab()))
}

func pull(ctx context.Context, op *verb.Operator, own cache.Cache, name string) (e cache.Entry, err error) {
	image, err := source.Open(ctx, name, op.Env.Getenv)
	if err != nil {
		return e, err
	}
	defer func() { err = errors.Join(err, image.Close()) }()
	display, err := progress.New(ctx, op.Progress, op.Env.Stderr, op.Env.Terminal)
	if err != nil {
		return e, err
	}
	defer display.Close()
	defer op.Env.RedirectNotices(display)()
	source.Notify(image, op.Env.Notice)
	announce := sync.OnceFunc(func() { op.Env.Notice("putting %s into the cache", text.Shown(name)) })
	e, err = own.Get(ctx, image, func(step string, done, total int64) {
		announce()
		onto(display)(step, done, total)
	}, func() { op.Env.Notice("waiting for another command, which converts the same image") })
	if err == nil {
		display.Done()
	}
	if err == nil && e.Unreviewed != nil {
		op.Env.Notice("an older release has converted %s, which in rare cases loses files; to check that, pull it once "+
			"where its layers can be read (%s)", text.Shown(name), text.OneLine(e.Unreviewed))
	}
	if err == nil && e.SignalUnknown != nil {
		op.Env.Notice("%s gets SIGTERM to stop, because the cache lacks its stop signal and the registry does not tell it "+
			"(%s); pull it once where the registry answers", text.Shown(name), text.OneLine(e.SignalUnknown))
	}
	return e, err
}

// pulled is the output of "container pull".
type pulled struct {
	cache.Entry
	Path string `json:"path"`
}

// WriteTable implements render.Document.
func (p pulled) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("digest", "sha256:"+p.Digest)
	f.Add("path", p.Path)
	f.Add("file system", p.FileSystem)
	f.Add("size", render.Bytes(p.SizeBytes))
	f.Add("runs", strings.TrimSpace(text.Command(p.Process.Entrypoint...)+" "+text.Command(p.Process.Command...)))
	return f.Write(w)
}
