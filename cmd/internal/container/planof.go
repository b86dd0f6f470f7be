package container

import (
	"cmp"
	"slices"
	"strings"

	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/plan"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

// runscript is the entry point of a SIF.
const runscript = "/.singularity.d/runscript"

// planOf combines the image with the specification, as Kubernetes does.
func planOf(g *spec.Guest, image cache.Entry, use plan.Use) (plan.Plan, error) {
	c, own := g.Container, image.Process
	p := plan.Plan{
		Use: use, FileSystem: image.FileSystem, Apptainer: image.IsApptainer(),
		ImageEnv: own.Env, Env: c.Env, User: cmp.Or(c.User, own.User), Dir: cmp.Or(c.Dir, own.Dir),
		Setup: g.CloudInit.UserData, SSHKeys: g.CloudInit.SSHKeys,
	}
	if p.Dir != "" && !strings.HasPrefix(p.Dir, "/") {
		p.Dir = "/" + p.Dir
	}
	if p.Apptainer {
		own.Entrypoint = []string{runscript}
	}
	switch {
	case c.Command != nil:
		p.Command = slices.Concat(c.Command, c.Args)
	case c.Args != nil:
		p.Command = slices.Concat(own.Entrypoint, c.Args)
	case use != plan.Host:
		p.Command = slices.Concat(own.Entrypoint, own.Command)
	}
	if len(p.Command) == 0 && use == plan.Job {
		return p, fault.WithHint(fault.New(fault.Invalid, "it has no entry point, so the job would do nothing"),
			"give a COMMAND after --")
	}
	return p, nil
}
