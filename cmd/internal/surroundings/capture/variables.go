package capture

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/expand"
	"mvdan.cc/sh/v3/interp"
	"mvdan.cc/sh/v3/syntax"

	"fermata/cmd/internal/surroundings"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// These are the rules of Apptainer 1.4.
var (
	neverInherited = surroundings.Names{
		"HOME", "PATH", "LD_LIBRARY_PATH", "APPTAINER_*", "APPTAINERENV_*", "SINGULARITY_*", "SINGULARITYENV_*",
	}
	evenIfClean = surroundings.Names{
		"TERM", "http_proxy", "HTTP_PROXY", "https_proxy", "HTTPS_PROXY", "no_proxy", "NO_PROXY", "all_proxy",
		"ALL_PROXY", "ftp_proxy", "FTP_PROXY",
	}
	// ofShell are set by the shell that reads a file of variables.
	ofShell = surroundings.Names{"EUID", "GID", "HOME", "IFS", "OPTIND", "PWD", "UID"}
)

func (o Options) inherited(v surroundings.Variables) surroundings.Variables {
	maps.DeleteFunc(v, func(name, _ string) bool {
		return neverInherited.Has(name) || ofNode(name) || o.CleanEnv && !evenIfClean.Has(name)
	})
	if o.CleanEnv {
		v["LANG"] = "C"
	}
	return v
}

// overrides returns the variables that the user has set for the container.
func (o Options) overrides(ctx context.Context, environ []string) (surroundings.Variables, error) {
	all, host := surroundings.Variables{}, surroundings.Parse(environ)
	for _, prefix := range []string{"SINGULARITYENV_", "APPTAINERENV_"} {
		for name, value := range host {
			if name, has := strings.CutPrefix(name, prefix); has && name != "" {
				all[name] = value
			}
		}
	}
	fromFiles := surroundings.Variables{}
	for _, path := range o.EnvFiles {
		set, err := evaluateFile(ctx, path, slices.Concat(environ, fromFiles.List()))
		if err != nil {
			return nil, fault.Wrap(fault.Invalid, err, "--env-file %s", text.Shown(path))
		}
		maps.Copy(fromFiles, set)
	}
	maps.Copy(all, fromFiles)
	maps.Copy(all, o.Env)

	for name := range all {
		if !syntax.ValidName(name) {
			return nil, fault.New(fault.Invalid, "%q cannot be the name of a variable", name)
		}
	}
	if _, set := all["HOME"]; set && o.Notice != nil {
		o.Notice("HOME cannot be set for the container, so it stays your home")
	}
	delete(all, "HOME")
	return all, nil
}

// evaluateFile returns the variables to which a script assigns, whether it exports them or not. It may run no program.
func evaluateFile(ctx context.Context, path string, environ []string) (surroundings.Variables, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	script, err := syntax.NewParser().Parse(bytes.NewReader(content), "")
	if err != nil {
		return nil, err
	}
	refused := make(chan error, 1) // the shell would go on after a substitution that has failed
	refuse := func(ctx context.Context, args []string) error {
		err := fmt.Errorf("line %d: want NAME=VALUE; the file cannot run a program, such as %s",
			interp.HandlerCtx(ctx).Pos.Line(), text.Shown(args[0]))
		select {
		case refused <- err:
		default:
		}
		return err
	}
	shell, err := interp.New(interp.Env(unlisted{expand.ListEnviron(environ...)}),
		interp.StdIO(nil, io.Discard, io.Discard),
		interp.ExecHandlers(func(interp.ExecHandlerFunc) interp.ExecHandlerFunc { return refuse }))
	if err != nil {
		return nil, err
	}
	if err := shell.Run(ctx, script); len(refused) > 0 {
		return nil, <-refused
	} else if err != nil {
		return nil, err
	}
	set := surroundings.Variables{}
	for name, v := range shell.Vars {
		if v.IsSet() && v.Kind == expand.String && !ofShell.Has(name) {
			set[name] = v.Str
		}
	}
	return set, nil
}

// unlisted lets a script read variables, but keeps them out of the list of its own.
type unlisted struct{ expand.Environ }

func (unlisted) Each(func(string, expand.Variable) bool) {}
