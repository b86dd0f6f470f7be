package environ

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"

	"mvdan.cc/sh/v3/interp"
	"mvdan.cc/sh/v3/syntax"
)

// RunscriptArgument makes the init's program become the command that OfRunscript returns for its further arguments.
const RunscriptArgument = "runscript"

// IsDockerRunscript reports whether a file is the runscript into which Apptainer has turned the entry point of a Docker
// image. Apptainer interprets that itself (getDockerRunscript in its process_linux.go). A shell would change variables,
// and BusyBox's would prefer its own programs.
func IsDockerRunscript(path string) bool {
	if path != "/.singularity.d/runscript" {
		return false
	}
	script, _ := os.ReadFile(path) // the start reports an error
	return bytes.Contains(script, []byte("\n"+`eval "set ${SINGULARITY_OCI_RUN}"`+"\n"))
}

// OfRunscript returns the command that such a script, the first of args, becomes with the others.
func OfRunscript(ctx context.Context, args []string) (command []string, _ error) {
	if len(args) == 0 {
		return nil, errors.New("no runscript is given")
	}
	text, err := os.ReadFile(args[0])
	if err != nil {
		return nil, err
	}
	script, err := syntax.NewParser().Parse(bytes.NewReader(text), args[0])
	if err != nil {
		return nil, err
	}
	runner, err := interp.New(interp.Params(append([]string{"--"}, args[1:]...)...),
		interp.StdIO(nil, os.Stdout, os.Stderr),
		interp.CallHandler(func(_ context.Context, call []string) ([]string, error) {
			if call[0] != "exec" {
				return call, nil
			}
			command = call[1:]
			return []string{"exit", "0"}, nil
		}))
	if err == nil {
		err = runner.Run(ctx, script)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", args[0], err)
	}
	return command, nil
}
