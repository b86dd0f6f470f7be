package upspec

import (
	"context"
	"os"
	"strings"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/compose"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

// Files holds the flags that name a specification, or the files of a Compose project.
type Files struct {
	Names   fileNames
	Compose compose.Flags
	project *compose.Project // nil unless Read has found one
}

// fileNames is a flag that keeps all its values.
type fileNames []string

func (f *fileNames) Set(name string) error { *f = append(*f, name); return nil }
func (f *fileNames) String() string        { return strings.Join(*f, " ") }
func (*fileNames) Type() string            { return "string" }

// Given reports whether a file is named.
func (f *Files) Given() bool { return len(f.Names) > 0 && f.Names[len(f.Names)-1] != "" }

// WithoutCompose returns an error if a flag is given that only Compose files have.
func (f *Files) WithoutCompose() error {
	if flag := f.Compose.Given(); flag != "" {
		return app.Usagef("%s needs a Compose file", flag)
	}
	return nil
}

// Read merges Compose files, or reads the last specification. A Compose project gets a name, unless that is empty.
func (f *Files) Read(ctx context.Context, env *app.Env, name string) (*spec.Spec, error) {
	in, err := open(env, f.Names[0])
	if last := f.Names[len(f.Names)-1]; last != f.Names[0] && !compose.Is(in.text) {
		if in, err = open(env, last); compose.Is(in.text) { // the first may have only networks, or be missing
			return f.readProject(ctx, env, name, nil)
		}
	}
	if err != nil {
		return nil, err
	}
	if compose.Is(in.text) {
		return f.readProject(ctx, env, name, in.text)
	}
	if err := f.WithoutCompose(); err != nil {
		return nil, err
	}
	return in.spec(env, nil)
}

func (f *Files) readProject(ctx context.Context, env *app.Env, name string, first []byte) (_ *spec.Spec, err error) {
	f.project, err = compose.Read(ctx,
		compose.Options{Files: f.Names, Flags: f.Compose, Environ: os.Environ(), Name: name, Text: first})
	if fault.ClassOf(err) == fault.Invalid {
		return nil, listed(env, "read Compose file "+f.Names[0], err)
	} else if err != nil {
		return nil, err
	}
	for _, notice := range f.project.Notices {
		env.Notice("%s", notice)
	}
	return f.project.Spec, nil
}

// Provide builds and finds the images of a Compose project, and names them in what Read has returned.
func (f *Files) Provide(ctx context.Context, env *app.Env) error {
	if f.project == nil {
		return nil
	}
	return f.project.Provide(ctx, env.Stderr)
}

// HideSecrets makes what Read has returned fit for a log.
func (f *Files) HideSecrets(env *app.Env) {
	if f.project != nil && f.project.HideSecrets() {
		env.Notice("the output lacks the contents of secrets")
	}
}
