package verb_test

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/verb"
)

// parsed runs a command with one flag of each kind, and returns their values and its arguments.
func parsed(lab string, args ...string) (values string, err error) {
	env := &app.Env{Getenv: func(name string) string { return map[string]string{"HOME": "/h", "FERMATA_LAB": lab}[name] }}
	verb.ExpandVariables(env)
	c := &cobra.Command{Use: "add --dir DIR NAME FILE"}
	f := c.Flags()
	valid, keep, wait := f.Duration("validity", 0, ""), f.Uint32("keep", 0, ""), f.Bool("wait", true, "")
	memory, dir := f.Int64("memory", 0, "`MiB`"), f.String("dir", "", "`directory`")
	label := f.String("label", "", "`text`")
	hosts := f.StringSlice("host", nil, "")
	c.RunE = func(_ *cobra.Command, args []string) error {
		values = fmt.Sprintln(*valid, *keep, *wait, *memory, *dir, *label, *hosts, args, env.Getenv("FERMATA_LAB"))
		return nil
	}
	verb.AcceptTyped(c, env)
	c.SetArgs(args)
	c.SetOut(io.Discard)
	c.SetErr(io.Discard)
	return values, c.Execute()
}

func TestAcceptTyped_ReadsFlagsArgumentsAndVariables(t *testing.T) {
	got, err := parsed("~/lab", "--validity", "30d", "--keep", "010", "--wait=no", "--memory", "4G", "--dir=~/d",
		"--label=~", "--host", "h[1,2],::1", "~", "$HOME/f")
	if want := "720h0m0s 10 false 4096 /h/d ~ [h1 h2 ::1] [~ /h/f] /h/lab\n"; err != nil || got != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

func TestAcceptTyped_NamesTheCause(t *testing.T) {
	for arg, want := range map[string]string{
		"--validity=90": "add a unit", "--keep=-1": "-1 is out of range", "--dir=$NONE/d": `"$NONE"`, "--wait": "FERMATA_LAB",
	} {
		if _, err := parsed("$UNSET/lab", arg); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", arg, err, want)
		}
	}
}
