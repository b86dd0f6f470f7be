package verb

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"fermata/cmd/internal/app"
	"fermata/protocol/typed"
)

// MaxHosts bounds a list of hosts on the command line.
const MaxHosts = 1 << 16

var (
	// pathWord matches the words that stand for a path in a help text.
	pathWord = regexp.MustCompile(`^(?i)\[?(file|dir|directory|path|prefix|binary|specification|bundle)\b`)
	// flagForm matches a flag. pflag takes it for the value of the flag before it, if that has none.
	flagForm = regexp.MustCompile(`^(--[a-z][a-z-]*(=|$)|-[a-zA-Z]$)`)
	// hostFlags take lists of hosts.
	hostFlags = []string{"coordinator", "etcd", "host"}
	// pathVariables are the variables of the environment that hold a path.
	pathVariables = []string{"FERMATA_CERTS", "FERMATA_LAB", "FERMATA_REPOSITORY", "FERMATA_REPOSITORY_KEY_FILE"}
)

// AcceptTyped lets c and all commands below it read flags and arguments with the parsers of protocol/typed.
// A flag's type chooses the parser, or the name of its value in the help text: MiB, FILE, DIRECTORY. A shell
// leaves ~ alone in --dir=~/lab, and a service manager everywhere.
func AcceptTyped(c *cobra.Command, env *app.Env) {
	for _, flags := range []*pflag.FlagSet{c.PersistentFlags(), c.Flags()} {
		flags.VisitAll(func(f *pflag.Flag) {
			if _, done := f.Value.(typedValue); done {
				return
			}
			if canonical := canonicalOf(f, env); canonical != nil {
				f.Value = typedValue{f.Value, canonical}
				// pflag knows the zero values only of its own types, and would show these as defaults.
				if f.DefValue == "0s" || f.DefValue == "[]" {
					f.DefValue = ""
				}
			}
		})
	}
	if run := c.RunE; run != nil {
		c.RunE = func(c *cobra.Command, args []string) error {
			if err := expandArguments(c, args, env); err != nil {
				return app.Usage(err)
			}
			return run(c, args)
		}
	}
	for _, sub := range c.Commands() {
		AcceptTyped(sub, env)
	}
}

// ExpandVariables makes env expand the paths in Fermata's own variables. Call it before the commands are
// made, because some of them take defaults from there.
func ExpandVariables(env *app.Env) {
	getenv := env.Getenv
	env.Getenv = func(name string) string {
		if slices.Contains(pathVariables, name) {
			if path, err := expandPath(getenv(name), getenv); err == nil { // expandArguments reports the error
				return path
			}
		}
		return getenv(name)
	}
}

func expandPath(path string, getenv func(string) string) (string, error) {
	path, err := typed.Expand("", path, getenv)
	return typed.Settled(path), err
}

// expandArguments expands the arguments that c.Use calls paths, and checks the variables that are paths.
func expandArguments(c *cobra.Command, args []string, env *app.Env) (err error) {
	for _, name := range pathVariables {
		if _, err := expandPath(env.Getenv(name), env.Getenv); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	var names []string
	for words := strings.Fields(c.Use)[1:]; len(words) > 0; words = words[1:] {
		if words[0][0] != '-' {
			names = append(names, words[0])
		} else if len(words) > 1 {
			words = words[1:] // the flag's value
		}
	}
	for i, name := range names[:min(len(names), len(args))] {
		if pathWord.MatchString(name) {
			if args[i], err = expandPath(args[i], env.Getenv); err != nil {
				return err
			}
		}
	}
	return nil
}

// typedValue converts a value to the form that pflag reads.
type typedValue struct {
	pflag.Value
	canonical func(string) (string, error)
}

// Set implements pflag.Value.
func (v typedValue) Set(s string) error {
	canonical, err := v.canonical(s)
	if err != nil {
		return err
	}
	if err = v.Value.Set(canonical); errors.As(err, new(*strconv.NumError)) {
		return fmt.Errorf("%s is out of range", canonical)
	}
	return err
}

// canonicalOf returns the conversion for the values of a flag, or nil if it needs none.
func canonicalOf(f *pflag.Flag, env *app.Env) func(string) (string, error) {
	word, _ := pflag.UnquoteUsage(f)
	kind := f.Value.Type()
	number := slices.Contains([]string{"int", "int32", "int64", "uint", "uint32", "uint64"}, kind)
	switch unit := map[string]int64{"bytes": typed.Byte, "MiB": typed.MiB, "GiB": typed.GiB}[word]; {
	case kind == "duration":
		return printed(typed.Duration)
	case kind == "bool":
		return printed(typed.Bool)
	case number && unit != 0:
		return printed(func(s string) (int64, error) {
			if n, err := typed.Int(s); err == nil { // the command knows the range
				return n, nil
			}
			return typed.Rate(s, unit)
		})
	case number:
		return printed(typed.Int)
	case kind == "stringSlice" && slices.Contains(hostFlags, f.Name):
		return func(s string) (string, error) {
			hosts, err := typed.Hosts(s, MaxHosts)
			return strings.Join(hosts, ","), err
		}
	case (kind == "string" || kind == "stringArray") && pathWord.MatchString(word):
		return func(s string) (string, error) {
			if flagForm.MatchString(s) {
				return "", fmt.Errorf("the %s is missing; write ./%s if that is its name", strings.ToLower(word), s)
			}
			return expandPath(s, env.Getenv)
		}
	}
	return nil
}

func printed[T any](read func(string) (T, error)) func(string) (string, error) {
	return func(s string) (string, error) {
		value, err := read(s)
		return fmt.Sprint(value), err
	}
}
