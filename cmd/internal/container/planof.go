package container

import (
	"cmp"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/surroundings"
	"fermata/coordinator/spec"
	"fermata/internal/signalname"
	"fermata/protocol/fault"
)

const (
	// runscript is the entry point of a SIF.
	runscript = "/.singularity.d/runscript"
	// stopTimeout is that of "docker stop".
	stopTimeout = 10 * time.Second
)

// planOf combines the image with the specification, as Kubernetes does.
func planOf(g *spec.Guest, image cache.Entry, use plan.Use) (p plan.Plan, err error) {
	c, own := g.Container, image.Process
	p = plan.Plan{
		Use: use, FileSystem: image.FileSystem, User: cmp.Or(c.User, own.User), Dir: cmp.Or(c.Dir, own.Dir),
		Terminal:    use == plan.Service && !c.NoTerminal,
		StopSignal:  int(cmp.Or(signalname.Parse(c.StopSignal), signalname.Parse(image.StopSignal), unix.SIGTERM)),
		StopTimeout: cmp.Or(c.StopTimeout, stopTimeout),
		Setup:       g.CloudInit.UserData, SSHKeys: g.CloudInit.SSHKeys,
	}
	if p.Environment, err = environmentOf(c, image, use); err != nil {
		return p, err
	}
	if use == plan.Exec { // for the job's logins; its command has a user and a directory of its own
		p.User, p.Dir = "0:0", "/"
	} else if p.Dir != "" && !strings.HasPrefix(p.Dir, "/") {
		p.Dir = "/" + p.Dir
	}
	switch app := p.Environment.App; {
	case c.NoEntrypoint:
		own.Entrypoint = nil
	case app != "":
		own.Entrypoint = []string{path.Join(plan.Apps, app, "scif/runscript")}
	case p.Environment.Scripts:
		own.Entrypoint = []string{runscript}
	case slices.Equal(own.Entrypoint, []string{""}): // a Dockerfile clears it so
		own.Entrypoint = nil
	}
	switch p.RunsEntry = c.Command == nil && !c.NoEntrypoint; {
	case c.Command != nil:
		p.Command = slices.Concat(c.Command, c.Args)
	case c.Args != nil:
		p.Command = slices.Concat(own.Entrypoint, c.Args)
	case !use.HasCommand():
		p.Command = slices.Concat(own.Entrypoint, own.Command)
	}
	if len(p.Command) == 0 && use == plan.Job {
		return p, fault.WithHint(fault.New(fault.Invalid, "it has no entry point, so the job would do nothing"),
			"give a COMMAND after --")
	}
	err = planService(&p, c, image.Service)
	return p, err
}

func environmentOf(c *spec.Container, image cache.Entry, use plan.Use) (plan.Environment, error) {
	e := plan.Environment{OfImage: image.Process.Env, OfSpec: c.Env, Scripts: image.IsApptainer(), App: c.App}
	if c.Service != "" {
		e.OfImage, e.OfSpec = variablesOfService(c, e.OfImage)
	}
	if e.Scripts {
		v := surroundings.Parse(c.Env)
		e.App = cmp.Or(e.App, v["APPTAINER_APPNAME"], v["SINGULARITY_APPNAME"])
	} else if e.App != "" {
		return e, fault.New(fault.Invalid, "it is no SIF, so it has no app %q", e.App)
	}
	if e.Apptainer = e.Scripts || use == plan.Exec; !e.Apptainer {
		return e, nil
	}
	var err error
	if e.Source = c.Image; !strings.Contains(c.Image, ":") { // it has no transport
		e.Source, err = filepath.Abs(c.Image)
	}
	return e, err
}

// variablesOfService follows Docker, which names the terminal, and unsets a variable that is given without a value.
func variablesOfService(c *spec.Container, image []string) (ofImage, ofSpec []string) {
	if !c.NoTerminal {
		ofImage = []string{"TERM=xterm"}
	}
	ofImage = slices.DeleteFunc(append(ofImage, image...), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return slices.Contains(c.Env, name)
	})
	return ofImage, slices.DeleteFunc(slices.Clone(c.Env), func(v string) bool { return !strings.Contains(v, "=") })
}
