package verb

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
)

// Group returns a command that does nothing itself but has subcommands.
func Group(use, short string, cmds ...*cobra.Command) *cobra.Command {
	group := &cobra.Command{Use: use, Short: short}
	NeedsSubcommand(group)
	group.AddCommand(cmds...)
	return group
}

// NeedsSubcommand makes a missing or unknown subcommand an error. By default, Cobra prints
// the help and reports success, so a script would not notice the mistake.
func NeedsSubcommand(group *cobra.Command) {
	group.Args = cobra.ArbitraryArgs
	group.RunE = func(c *cobra.Command, args []string) error {
		see := fmt.Sprintf("(see %q)", c.CommandPath()+" --help")
		if len(args) == 0 {
			return app.Usagef("%q needs a command: %s %s", c.CommandPath(), strings.Join(subcommands(c), ", "), see)
		}
		// Prefer a top-level command of the same name to a subcommand with a similar one. For
		// "cluster restart", suggest "restart" and not "cluster start", which boots from scratch.
		for _, verb := range c.Root().Commands() {
			if verb.Name() == args[0] && verb.IsAvailableCommand() {
				return app.Usagef("unknown command %q for %q, did you mean %q? It does this: %s %s",
					args[0], c.CommandPath(), strings.Join(append([]string{verb.CommandPath()}, args[1:]...), " "), verb.Short, see)
			}
		}
		if lines := inSubgroups(c, args); len(lines) > 0 {
			return app.Usagef("unknown command %q for %q, did you mean %s? %s",
				args[0], c.CommandPath(), strings.Join(lines, " or "), see)
		}
		if near := c.SuggestionsFor(args[0]); len(near) > 0 {
			return app.Usagef("unknown command %q for %q, did you mean %q? %s", args[0], c.CommandPath(), near[0], see)
		}
		return app.Usagef("unknown command %q for %q %s", args[0], c.CommandPath(), see)
	}
	group.SuggestionsMinimumDistance = 2
}

// inSubgroups returns the quoted command lines that args would make in the groups below c, for a user who has left
// out the name of the group.
func inSubgroups(c *cobra.Command, args []string) (lines []string) {
	var unfit []string // their commands take no arguments
	for _, group := range c.Commands() {
		line, ok := inGroup(group, args)
		bare := func(sub *cobra.Command) bool { return sub.Use == args[0] }
		if ok && len(args) > 1 && slices.ContainsFunc(group.Commands(), bare) {
			unfit = append(unfit, line)
		} else if ok {
			lines = append(lines, line)
		}
	}
	if len(lines) == 0 {
		return unfit
	}
	return lines
}

// inGroup returns the quoted command line of group with args, and reports whether args begin with one of its commands.
func inGroup(group *cobra.Command, args []string) (line string, ok bool) {
	line = strconv.Quote(group.CommandPath() + " " + strings.Join(args, " "))
	return line, group.IsAvailableCommand() && slices.Contains(subcommands(group), args[0])
}

// pluralHint suggests the group whose name is the plural of c's, if args begin with one of its commands.
func pluralHint(c *cobra.Command, args []string) string {
	for _, group := range c.Root().Commands() {
		if line, ok := inGroup(group, args); ok && group.CommandPath() == c.CommandPath()+"s" {
			return ", did you mean " + line + "?"
		}
	}
	return ""
}

func subcommands(c *cobra.Command) []string {
	var names []string
	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() && sub.Name() != "help" {
			names = append(names, sub.Name())
		}
	}
	return names
}
