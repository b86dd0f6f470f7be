package environ

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
	"mvdan.cc/sh/v3/expand"
	"mvdan.cc/sh/v3/interp"
	"mvdan.cc/sh/v3/syntax"

	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/surroundings"
	"fermata/protocol/text"
)

const (
	scriptDir = "/.singularity.d/env"
	// oldScript is the only one of an image from before Singularity 2.3.
	oldScript = "/environment"
)

// shell is the interpreter of bash's language that Apptainer has, too. So an image needs no shell of its own.
type shell struct{ *interp.Runner }

// runScripts returns the variables that are exported after the scripts of a SIF.
func runScripts(ctx context.Context, v surroundings.Variables, stdout, stderr io.Writer) (
	surroundings.Variables, error,
) {
	runner, err := interp.New(interp.Env(expand.ListEnviron(v.List()...)), interp.StdIO(nil, stdout, stderr),
		interp.CallHandler(builtins))
	if err != nil {
		return nil, err
	}
	s := shell{runner}
	scripts, _ := filepath.Glob(scriptDir + "/*.sh") // the pattern is valid
	if scripts == nil {
		scripts = []string{oldScript}
	}
	if err := s.run(ctx, "shopt -s expand_aliases"); err != nil {
		return nil, err
	}
	for _, script := range scripts {
		if info, err := os.Stat(script); err != nil || !info.Mode().IsRegular() {
			continue
		}
		if err := s.source(ctx, script); err != nil {
			return nil, fmt.Errorf("%s: %w", script, err)
		}
	}
	v = surroundings.Variables{"PATH": plan.UsualPath}
	for name, value := range s.Vars {
		if value.IsSet() && (value.Exported || name == "PATH") && value.Kind == expand.String {
			v[name] = value.Str
		}
	}
	return v, nil
}

// source lets the script that has the variables of a Docker image begin without a PATH, and completes that afterwards.
func (s shell) source(ctx context.Context, script string) error {
	line, name := text.Command(".", script), filepath.Base(script)
	if name != "10-docker2singularity.sh" && name != "10-docker.sh" && script != oldScript {
		return s.run(ctx, line)
	}
	if s.Vars["PATH"].Str == plan.UsualPath && script != oldScript {
		line = "unset PATH; " + line
	}
	if err := s.run(ctx, line); err != nil {
		return err
	}
	return s.run(ctx, "export PATH="+text.Command(withUsual(s.Vars["PATH"].Str)))
}

// run fails if the shell exits, but not if only a command does.
func (s shell) run(ctx context.Context, line string) error {
	parsed, err := syntax.NewParser().Parse(strings.NewReader(line), "")
	if err != nil {
		return err
	}
	for _, statement := range parsed.Stmts {
		if err := s.Run(ctx, statement); s.Exited() && err == nil {
			return errors.New("it exits")
		} else if s.Exited() {
			return fmt.Errorf("it ends with %w", err)
		}
	}
	return nil
}

// builtins adds those that the interpreter lacks.
func builtins(ctx context.Context, args []string) ([]string, error) {
	plain := args
	if len(args) > 1 && (args[0] == "builtin" || args[0] == "command") {
		plain = args[1:]
	}
	switch plain[0] {
	case "umask":
		return umask(ctx, plain), nil
	case "declare", "export", "local", "readonly", "typeset":
		// The interpreter knows these only as keywords, and conda writes them as \export.
		line := plain[0]
		for _, word := range plain[1:] {
			if name, value, assigns := strings.Cut(word, "="); assigns && syntax.ValidName(name) {
				line += " " + name + "=" + text.Command(value)
			} else {
				line += " " + text.Command(word)
			}
		}
		return []string{"eval", line}, nil
	}
	return args, nil
}

// umask returns the command that remains to be run. Like Apptainer's, it knows only numbers.
func umask(ctx context.Context, args []string) []string {
	if len(args) == 1 {
		return []string{"echo", fmt.Sprintf("%04o", presentUmask())}
	}
	mask, err := strconv.ParseUint(args[1], 8, 9)
	if err != nil {
		_, _ = fmt.Fprintf(interp.HandlerCtx(ctx).Stderr, "umask: %q is no octal number\n", args[1]) // a warning
		return []string{"false"}
	}
	unix.Umask(int(mask))
	return []string{"true"}
}

// presentUmask returns that of this process. No other goroutine may create a file meanwhile.
func presentUmask() uint32 {
	mask := unix.Umask(0)
	unix.Umask(mask)
	return uint32(mask)
}
