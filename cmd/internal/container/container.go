// Package container has the command "container". Its packages turn the image of a container into a disk for guests:
// source reads images, rootfs flattens their layers, and cache keeps the results.
package container

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/source"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/protocol/api"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

const cacheVariable = "FERMATA_CONTAINER_CACHE"

const pullHelp = `Convert the image of a container into one file system, which a guest can have as
a read-only disk of the format raw. This needs no root, no container engine and
no coordinator. SOURCE is one of these:

  PATH                       a SIF, an OCI layout or archive, or "docker save"
  oci:PATH:TAG               one of several images in a layout or archive
  docker-archive:PATH:TAG    the same for "docker save"
  docker://NAME              in a registry, with TLS unless it is on loopback

A registry gets the credentials that Apptainer, Docker or Podman would use.

The result goes to a cache: a directory of yours, or root's with the mode 1777.
Each user has a private one in it. An image is converted only once, even if many
commands ask for it at the same time; meanwhile, it takes twice its size. The
command removes no image, because checkpoints may depend on it.

The image must be for linux/amd64, and not encrypted. All its layers together
may have 256 GiB and 2,000,000 files. Each file takes up to 5 KiB of memory.`

// Command returns the command "container" with its subcommands.
func Command(op *verb.Operator) *cobra.Command {
	var shared string
	pull := &cobra.Command{
		Use:   "pull SOURCE",
		Short: "Convert a container image into a disk, and keep it in a cache",
		Long:  pullHelp,
		Example: `  fermata container pull solver.sif --cache /shared/containers
  fermata container pull docker://debian:12 -o json`,
		Args: verb.Names("SOURCE"),
		RunE: func(c *cobra.Command, args []string) error {
			shared := cmp.Or(shared, op.Env.Getenv(cacheVariable))
			if shared == "" {
				return app.Usagef("name the cache with --cache or $%s", cacheVariable)
			}
			e, err := pullImage(c.Context(), op, shared, args[0])
			if err != nil {
				return verb.Attempt("pull "+text.Shown(args[0]), app.Cause(c.Context(), err))
			}
			return op.Print(pulled{e, e.Path})
		},
	}
	pull.Flags().StringVar(&shared, "cache", "", "`DIR` (env "+cacheVariable+")")
	return verb.Group("container", "Turn container images into disks", op.Follows(pull))
}

func pullImage(ctx context.Context, op *verb.Operator, shared, name string) (e cache.Entry, err error) {
	if shared, err = typed.Abs(shared); err != nil {
		return e, err
	}
	own, err := cache.Open(shared)
	if err != nil {
		return e, err
	}
	image, err := source.Open(ctx, name, op.Env.Getenv)
	if err != nil {
		return e, err
	}
	defer func() { err = errors.Join(err, image.Close()) }()
	op.Env.OnInterrupt("the cache stays as it was")
	display, err := progress.New(ctx, op.Progress, op.Env.Stderr, op.Env.Terminal)
	if err != nil {
		return e, err
	}
	defer display.Close()
	defer op.Env.RedirectNotices(display)()
	e, err = own.Get(ctx, image, func(step string, done, total int64) {
		display.Event(&api.Event{Step: step, DoneBytes: uint64(done), TotalBytes: uint64(total)})
	}, func() { op.Env.Notice("waiting for another command, which converts the same image") })
	if err == nil {
		display.Done()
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
