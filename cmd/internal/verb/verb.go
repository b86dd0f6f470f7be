// Package verb holds the code that the program's commands share: it checks arguments, defines
// common flags with their completion, groups commands, asks for confirmation and prints results.
package verb

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
)

// Operator holds the common flags of the operator's commands, and the streams they print to.
type Operator struct {
	Env      *app.Env
	Remote   remote.Options
	Format   render.Format
	Progress progress.Mode
}

// Connects adds the flags that name the coordinator and the certificate.
func (o *Operator) Connects(fs *pflag.FlagSet) {
	r := &o.Remote
	fs.StringSliceVar(&r.Coordinator, "coordinator", nil, "coordinator `address` (env "+remote.EnvCoordinator+")")
	fs.StringVar(&r.Cert, "cert", "", "`file` with the operator's certificate")
	fs.StringVar(&r.Key, "key", "", "`file` with the operator's private key")
	fs.StringVar(&r.CA, "ca", "", "`file` with the authority's certificate")
	fs.BoolVar(&r.Plaintext, "plaintext", false, "connect without TLS (loopback or unix socket only)")
	fs.StringVar(&r.Lab, "lab", "", "lab `directory` (env "+remote.EnvLab+")")
}

// Reads adds the flag --output to a command that prints a document, and returns the command.
func (o *Operator) Reads(c *cobra.Command) *cobra.Command {
	Format(c, &o.Format)
	return c
}

// Follows adds --output and --progress to a command that takes long and prints a document.
func (o *Operator) Follows(c *cobra.Command) *cobra.Command {
	o.ShowsProgress(c)
	return o.Reads(c)
}

// ShowsProgress adds the flag --progress.
func (o *Operator) ShowsProgress(c *cobra.Command) {
	c.Flags().Var(&o.Progress, "progress", "how to show progress")
	Complete(c, "progress", progress.ModeNames())
}

// Confirms makes c ask for confirmation before it runs, and adds the flag --yes. question
// returns what the operator has to confirm, or an empty string if this call is harmless.
func (o *Operator) Confirms(c *cobra.Command, question func(args []string) string) *cobra.Command {
	confirm := o.Asks(c)
	do := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if what := question(args); what != "" {
			if err := confirm(c.Context(), what); err != nil {
				return err
			}
		}
		return do(c, args)
	}
	return c
}

// Asks adds the flag --yes to a command that has to find out first whether it needs a confirmation.
// The command then calls confirm.
func (o *Operator) Asks(c *cobra.Command) (confirm func(ctx context.Context, what string) error) {
	var yes bool
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return func(ctx context.Context, what string) error {
		if yes {
			return nil
		}
		return app.Cause(ctx, o.Env.Confirm(ctx, what))
	}
}

// Print writes the result of a command in the format that the operator chose.
func (o *Operator) Print(doc render.Document) error {
	return render.Write(o.Env.Stdout, o.Format, doc)
}

// Attempt prefixes err with do, the operation that failed. It leaves an error unchanged that
// begins with do already, because the coordinator may have added the same words.
func Attempt(do string, err error) error {
	if err == nil || strings.HasPrefix(err.Error(), do+":") {
		return err
	}
	return fmt.Errorf("%s: %w", do, err)
}

// Format adds the flag --output.
func Format(c *cobra.Command, f *render.Format) {
	c.Flags().VarP(f, "output", "o", "output format")
	Complete(c, "output", render.FormatNames())
}

// Complete registers words as the shell's suggestions for the value of a flag.
func Complete(c *cobra.Command, flag string, words []string) {
	err := c.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp))
	if err != nil {
		panic(err) // the flag is not defined, or completed twice
	}
}

// Require marks flags as mandatory.
func Require(c *cobra.Command, flags ...string) {
	for _, flag := range flags {
		if err := c.MarkFlagRequired(flag); err != nil {
			panic(err) // the flag is not defined
		}
	}
}
