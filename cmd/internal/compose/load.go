package compose

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/consts"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"

	"fermata/protocol/typed"
)

// input is what the library loads.
type input struct {
	types.ConfigDetails
	name     string // empty: that in the files, or else that of their directory
	profiles []string
}

func (r *reading) open(o Options) (in input, err error) {
	var files []*file
	for i, name := range slices.Concat(o.Files, o.Flags.Overrides) {
		text := o.Text
		if i > 0 || text == nil {
			text, err = readFile(name)
		}
		if name == "-" {
			name = "standard input"
		}
		if err := cmp.Or(err, checkSize(name, text)); err != nil {
			return in, fmt.Errorf("read Compose file: %w", err)
		}
		files = append(files, parseFile(name, typed.YAML(text)))
		in.ConfigFiles = append(in.ConfigFiles, types.ConfigFile{Filename: name, Content: files[i].text})
	}
	dir := filepath.Dir(o.Files[0])
	if in.WorkingDir, err = typed.Abs(dir); err != nil {
		return in, err
	}
	if r.variables, err = r.projectVariables(dir, o.Environ); err != nil {
		return in, err
	}
	r.index(files, dir)
	in.Environment, in.name = r.variables, cmp.Or(o.Name, r.variables[consts.ComposeProjectName])
	if in.profiles = o.Flags.Profiles; len(in.profiles) == 0 {
		in.profiles = strings.Fields(strings.ReplaceAll(r.variables[consts.ComposeProfiles], ",", " "))
	}
	for _, ending := range []string{".override.yaml", ".override.yml"} {
		other := strings.TrimSuffix(o.Files[0], filepath.Ext(o.Files[0])) + ending
		if _, err := os.Stat(other); err == nil && len(files) == 1 {
			r.warn(nil, "%s is not read, as with docker compose -f; to merge it, name it with --override", other)
		}
	}
	return in, nil
}

// load returns the merged project twice: with types, and as a tree that still has the keys which these lack.
func (in input) load(ctx context.Context, strict bool) (model *types.Project, tree map[string]any, err error) {
	defer func() { // the library asserts the types of values that it has not checked
		if cause := recover(); cause != nil {
			err = fmt.Errorf("a value has the wrong form (%v)", cause)
		}
	}()
	in.Environment = maps.Clone(in.Environment)
	var options *loader.Options
	tree, err = loader.LoadModelWithContext(ctx, in.ConfigDetails, func(o *loader.Options) {
		o.SetProjectName(cmp.Or(in.name, loader.NormalizeProjectName(filepath.Base(in.WorkingDir)), "compose"), in.name != "")
		o.SkipValidation, o.SkipConsistencyCheck, o.Profiles = !strict, !strict, in.profiles
		o.SkipResolveEnvironment, o.SkipResolveLabels = true, true
		options = o
	})
	if err != nil {
		return nil, nil, err
	}
	model, err = loader.ModelToProject(tree, options, in.ConfigDetails)
	return model, tree, err
}
