// Package command has the command "container".
package command

import (
	"io"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/container"
	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/protocol/text"
)

// Container returns the command with its subcommands.
func Container(op *verb.Operator, repository Repository) *cobra.Command {
	return verb.Group("container", "Turn container images into disks",
		newRefillCommand(op, repository), newPullCommand(op))
}

// callerOf must be called after the flags have been parsed.
func callerOf(op *verb.Operator) container.Caller {
	return container.Caller{Env: op.Env, Remote: op.Remote, Progress: op.Progress}
}

const pullHelp = `Convert the image of a container into the file system from which its guests run.
Commands that start containers do that by themselves, but a compute node may not
reach a registry. It needs no root, container engine or coordinator. SOURCE is
one of these:

  PATH                       a SIF or OCI-SIF, enroot's .sqsh, an old .simg,
                             an OCI layout or archive, or "docker save"
  oci:PATH:TAG               one of several images in a layout or archive
  docker-archive:PATH:TAG    the same for "docker save"
  docker://NAME              in a registry, with TLS unless it is on loopback
  docker-daemon://NAME       in your Docker
  containers-storage://NAME  in your Podman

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

func newPullCommand(op *verb.Operator) *cobra.Command {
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
			e, err := callerOf(op).Pull(c.Context(), args[0], shared)
			if err != nil {
				return verb.Attempt("pull "+text.Shown(args[0]), app.Cause(c.Context(), err))
			}
			return op.Print(pulled{e, e.Path})
		},
	}
	c.Flags().StringVar(&shared, "cache", "", "`DIR` (default: the site's)")
	c.Flags().StringVar(&lost, "restore", "", "`PATH` of an image that a purge has taken")
	c.MarkFlagsMutuallyExclusive("cache", "restore")
	return op.Follows(c)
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
