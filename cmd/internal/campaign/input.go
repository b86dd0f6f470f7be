package campaign

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/campaign/results"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/compose"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

// runFlags are the flags of "campaign run" and "campaign check" that decide which trials there are.
type runFlags struct {
	fileFlags
	compose       compose.Flags
	plans, repeat int
	underFaults   string
}

func (r *runFlags) add(c *cobra.Command) {
	r.fileFlags.add(c)
	verb.ComposeFlags(c.Flags(), &r.compose)
	c.Flags().IntVar(&r.plans, "plans", 0, "draw `N` plans instead of the file's number")
	c.Flags().IntVar(&r.repeat, "repeat", 0, "give each plan `N` trials instead")
}

// takeTests lets a command of the user's follow the file.
func (r *runFlags) takeTests(c *cobra.Command) {
	c.Use += " [-- COMMAND...]"
	c.Flags().StringVar(&r.underFaults, "under-faults", "", "`failures` that count: assertions, all or none")
	c.Args = func(c *cobra.Command, args []string) error {
		dash := c.ArgsLenAtDash()
		switch {
		case dash < 1: // it only protects the name of the file
			return fault.WithHint(verb.Names("FILE")(c, args), "the form is FILE [-- COMMAND...]")
		case dash < len(args) && strings.TrimSpace(args[dash]) == "":
			return fmt.Errorf("%s: COMMAND is empty", c.CommandPath())
		}
		return verb.Names("FILE")(c, args[:dash])
	}
}

// input is a campaign as the command line gives it.
type input struct {
	file    *scenario.File
	spec    *spec.Spec       // nil: it starts from a checkpoint
	project *compose.Project // nil: spec is not from a Compose file
}

// load reads a file and its specification, and finds all mistakes that need no coordinator.
func (r *runFlags) load(c *cobra.Command, o operator, args []string) (in input, err error) {
	err = cmp.Or(within(c, "plans", r.plans, 0, scenario.MaxPlans), within(c, "repeat", r.repeat, 1, scenario.MaxRepeat))
	if err != nil {
		return in, err
	}
	src, err := r.source(c, args[0])
	if err != nil {
		return in, err
	}
	switch command := args[1:]; {
	case r.underFaults != "" && len(command) == 0:
		err = app.Usagef("--under-faults needs a COMMAND after --")
	case compose.Is([]byte(src.Text)):
		in, err = r.ofCompose(c.Context(), o, src, command)
	case len(command) > 0:
		err = fault.WithHint(app.Usagef("%s is no Compose file, so it takes no COMMAND", src.Path),
			`in a campaign's file, write a step with "tests"`)
	default:
		in, err = r.ofCampaign(c.Context(), o, src)
	}
	if err != nil {
		return in, err
	}
	f := r.adopt(o, in.file)
	if f.Repeat = cmp.Or(r.repeat, f.Repeat); c.Flags().Changed("plans") {
		if f.Draw.Plans = r.plans; r.plans > 0 && !f.Draws() {
			return in, app.Usagef(`--plans needs a file with "draw"`)
		}
	}
	return in, f.CheckRunnable()
}

func (r *runFlags) ofCampaign(ctx context.Context, o operator, src scenario.Source) (in input, err error) {
	if in.file, err = scenario.Parse(src); err != nil {
		return in, err
	}
	if path, written, _ := in.file.SpecFile(o.Env.Getenv); compose.Is(written) { // ReadSpec reports the error
		return r.withProject(ctx, o, src, path, in.file.Variables())
	}
	if flag := r.compose.Given(); flag != "" {
		return in, app.Usagef("%s needs a Compose file", flag)
	}
	if !in.file.HasSpec() {
		return in, nil
	}
	var notices []string
	if in.spec, notices, err = in.file.ReadSpec(o.Env.Getenv); err != nil {
		return in, err
	}
	o.tell(notices)
	in.file, err = scenario.ParseFor(src, in.spec)
	return in, err
}

// ofCompose writes the campaign that a Compose file and a command stand for.
func (r *runFlags) ofCompose(ctx context.Context, o operator, src scenario.Source, command []string) (input, error) {
	check, known := map[string]string{
		"": "", "assertions": ", check: assertions", "all": ", check: true", "none": ", check: false",
	}[r.underFaults]
	if !known {
		return input{}, app.Usagef("--under-faults %q: want assertions, all or none", r.underFaults)
	}
	var vars []string
	for name, value := range src.Vars {
		vars = append(vars, name+"="+value)
	}
	dir, err := typed.Abs(".")
	if err != nil {
		return input{}, err
	}
	own := scenario.Source{Path: src.Path, Dir: dir, Text: fmt.Sprintf("spec: %q\ndraw: {}\n", filepath.Base(src.Path))}
	line := text.Command(command...)
	if len(command) == 1 && strings.Contains(command[0], " ") && !isFile(command[0]) { // a whole line in quotes
		line = command[0]
	}
	if len(command) == 0 {
		own.Text += "antithesis: true\n"
		o.Env.Notice("there is no -- COMMAND, so the images must have test commands for Antithesis")
	} else { // YAML has the escapes of Go
		own.Text += fmt.Sprintf("load: [{tests: %q%s}]\nchecks: [{tests: %[1]q}]\n", line, check)
	}
	in, err := r.withProject(ctx, o, own, src.Path, vars)
	if err == nil {
		in.file.Name = in.spec.Name // the files of most projects have the same name
	}
	if err == nil && len(command) > 0 && len(in.file.Ports) == 0 {
		err = fault.WithHint(app.Usagef(`no service of %s has "ports", so the tests could reach none`, src.Path),
			`publish one, or write a campaign's file whose steps "run" in a service`)
	}
	return in, err
}

func isFile(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// withProject reads a campaign for the Compose file at path. vars precede the variables of the environment.
func (r *runFlags) withProject(
	ctx context.Context, o operator, src scenario.Source, path string, vars []string,
) (in input, err error) {
	options := compose.Options{Files: []string{path}, Flags: r.compose, Environ: append(os.Environ(), vars...)}
	if in.project, err = compose.Read(ctx, options); err != nil {
		return in, err
	}
	o.tell(in.project.Notices)
	in.spec = in.project.Spec
	if in.file, err = scenario.ParseFor(src, in.spec); err != nil {
		return in, err
	}
	return in, in.file.CheckSpec(in.spec)
}

func (o operator) tell(notices []string) {
	for _, notice := range notices {
		o.Env.Notice("%s", text.Shown(notice))
	}
}

// stored builds the images of a Compose file, and returns what the results keep of the campaign.
func (in input) stored(ctx context.Context, o operator) (results.Inputs, error) {
	f := in.file
	kept := results.Inputs{Source: f.Source, Seed: f.Seed, Drawn: f.Draw.Plans, Repeat: f.Repeat}
	if in.project != nil {
		if err := in.project.Provide(ctx, o.Env.Stderr); err != nil {
			return kept, err
		}
	}
	if in.spec == nil {
		return kept, nil
	}
	canonical, err := in.spec.Encode()
	kept.Spec = string(canonical)
	return kept, err
}
