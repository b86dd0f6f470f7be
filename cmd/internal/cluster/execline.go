package cluster

import (
	"cmp"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/render"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

// execLine is the end of the command line of "exec", from the first word of the command on.
type execLine struct {
	command []string
	ours    []string // flags behind the command
	// doubtful says that the user may have meant ours for the command, and would not see that it has lacked them.
	doubtful bool
	dashes   bool // were taken out of the command
}

// stopAtArguments makes c leave all words from its first argument on to readExecLine. Completion needs Cobra to go on.
func stopAtArguments(c *cobra.Command, env *app.Env) {
	c.Flags().SetInterspersed(len(env.Args) > 0 && strings.HasPrefix(env.Args[0], cobra.ShellCompRequestCmd))
}

// readExecLine sets the flags that stand between the guests and the command, and those behind the command.
func readExecLine(c *cobra.Command, args []string) (execLine, error) {
	if err := atLeast(2)(c, args); err != nil {
		return execLine{}, err
	}
	flags, words := c.Flags(), args[1:]
	if flags.ArgsLenAtDash() < 0 {
		if err := flags.Parse(words); err != nil {
			return execLine{}, err
		}
		words = flags.Args()
	}
	if flags.Changed("help") {
		return execLine{}, pflag.ErrHelp
	}
	if len(words) == 0 {
		return execLine{}, atLeast(2)(c, args[:1])
	}
	if flags.ArgsLenAtDash() >= 0 {
		return execLine{command: words}, nil
	}
	if i := slices.Index(words, "--"); i >= 0 {
		// As in "ls -- -l". Behind a flag of the command, they would protect nothing from us.
		if !slices.ContainsFunc(words[:i], func(word string) bool { return strings.HasPrefix(word, "-") }) {
			return execLine{command: slices.Concat(words[:i], words[i+1:]), dashes: true}, nil
		}
		return execLine{command: words}, nil
	}
	for i := 1; i < len(words); i++ {
		if names := ownFlags(flags, words[i:]); names != nil {
			line := execLine{command: words[:i], ours: words[i:]}
			return line, line.take(flags, names)
		}
	}
	return execLine{command: words}, nil
}

// take sets the flags behind the command, which have these names.
func (l *execLine) take(flags *pflag.FlagSet, names []string) error {
	alone := len(l.command) == 1
	short := func(word string) bool { return strings.HasPrefix(word, "-i") }
	if !alone && slices.ContainsFunc(l.ours, short) { // a notice would come too late for "rm FILE -i"
		return fault.WithHint(errors.New("-i at the end may be meant for fermata or for the command"),
			"put -i before the command, or -- to pass it on")
	}
	// A line for the shell takes no further words, and "hostname -o json" prints a document that is plainly ours.
	l.doubtful = !alone || !strings.ContainsAny(l.command[0], " \t\n") && !slices.Equal(names, []string{"output"})
	return flags.Parse(l.ours)
}

// announce tells env, and the user if there is doubt, whose the words are.
func (l *execLine) announce(env *app.Env) {
	env.PassesOn(len(l.command), len(l.ours))
	if l.dashes || l.doubtful { // a line with dashes has no flags of ours behind the command
		env.Notice("%s is taken for fermata itself; to pass it on, put -- before the command",
			text.Shown(cmp.Or(strings.Join(l.ours, " "), "--")))
	}
}

// shell returns the line for the guest's shell.
func (l *execLine) shell() string {
	if len(l.command) == 1 {
		return l.command[0]
	}
	return access.Quote(l.command...)
}

// ownFlags returns the names of the flags in words, if these are nothing but valid flags of the set. It sets none.
// A request for help is not ours, nor is a flag that we have got already.
func ownFlags(flags *pflag.FlagSet, words []string) (names []string) {
	if !strings.HasPrefix(words[0], "-") {
		return nil
	}
	trial := pflag.NewFlagSet("", pflag.ContinueOnError)
	trial.SetOutput(io.Discard)
	trial.SetInterspersed(false)
	trial.AddFlagSet(flags)
	err := trial.ParseAll(words, func(f *pflag.Flag, value string) error {
		again := (f.Changed || slices.Contains(names, f.Name)) && f.Value.Type() != "stringSlice"
		if names = append(names, f.Name); again || f.Name == "help" {
			return errors.ErrUnsupported
		}
		return checkValue(f, value)
	})
	ofGoTest := func(word string) bool { return strings.HasPrefix(word, "-test.") } // pflag drops these
	if err != nil || trial.NArg() > 0 || slices.ContainsFunc(words, ofGoTest) {
		return nil
	}
	return names
}

// checkValue returns an error if the flag would refuse the value for its form.
func checkValue(f *pflag.Flag, value string) (err error) {
	switch {
	case f.Name == "output":
		err = new(render.Format).Set(value)
	case f.Value.Type() == "duration":
		_, err = typed.Duration(value)
	case f.Value.Type() == "bool":
		_, err = typed.Bool(value)
	}
	return err
}
