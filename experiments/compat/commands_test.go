package compat

import (
	"cmp"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	// flagLine matches a flag in the help: its letter, its name, and the placeholder of its value.
	flagLine = regexp.MustCompile(`(?m)^  (?:(-\w), |    )(--[\w-]+)( \S)?`)
	// exitStatus and variable match the entries of two tables in the help of the program or its topics. Some
	// statuses have only a description, whose words may change, and no name.
	exitStatus = regexp.MustCompile(`(?m)(?:^|  ) +(\d+)  +(?:(?:the command was )?([a-z-]+)(?:  |$))?`)
	variable   = regexp.MustCompile(`FERMATA_[A-Z_]+`)
)

func checkCommands(t *testing.T, release string) {
	needHistory(t)
	old, current := binaryOf(t, release), currentBinary(t)
	before, after := facts{}, facts{}
	var compare func(command ...string)
	compare = func(command ...string) {
		was, is := helpOf(t, old, command), helpOf(t, current, command)
		before.addHelp(command, was)
		after.addHelp(command, is)
		for _, flag := range flagLine.FindAllStringSubmatch(usageOf(was), -1) {
			if fact := flagFact(command, flag[2], flag[3]); !after[fact] && !strings.Contains(is, " "+flag[2]+" ") {
				after[fact] = hasHiddenFlag(current, command, flag[2])
			}
		}
		if !strings.Contains(usageOf(was), "[command]") {
			return
		}
		for line := range strings.Lines(string(output(t, "", old, slices.Concat([]string{"__complete"}, command,
			[]string{""})...))) {
			if name, _, described := strings.Cut(line, "\t"); described && name != "help" && name[0] != '-' {
				compare(append(slices.Clone(command), name)...)
			}
		}
	}
	compare()
	for _, topic := range []string{"exit-status", "environment"} {
		after.addTables(string(output(t, "", current, "help", topic)))
	}
	for _, fact := range []string{"status 3 is not-found", "fermata repo key add has --new-key-file VALUE"} {
		if !before[fact] {
			t.Errorf("the help of %s was misread: missing %q", release, fact)
		}
	}
	wantKept(t, before, after)
}

func helpOf(t *testing.T, binary string, command []string) string {
	t.Helper()
	return string(output(t, "", binary, append(slices.Clone(command), "--help")...))
}

// usageOf returns the part of a help that follows the description.
func usageOf(help string) string {
	_, usage, _ := strings.Cut(help, "\nUsage:\n")
	return usage
}

func lineOf(command []string) string {
	return strings.TrimSpace("fermata " + strings.Join(command, " "))
}

func flagFact(command []string, name, placeholder string) string {
	if placeholder != "" {
		name += " VALUE"
	}
	return lineOf(command) + " has " + name
}

func (f facts) addHelp(command []string, help string) {
	usage := usageOf(help)
	// For a command that it does not know, the program prints the help of its parent.
	f[lineOf(command)+" exists"] = strings.HasPrefix(strings.TrimSpace(usage), lineOf(command))
	for _, flag := range flagLine.FindAllStringSubmatch(usage, -1) {
		f[flagFact(command, flag[2], flag[3])] = true
		if flag[1] != "" {
			f[flagFact(command, flag[1]+" for "+flag[2], "")] = true
		}
	}
	if len(command) == 0 {
		f.addTables(help)
	}
}

func (f facts) addTables(help string) {
	for _, status := range exitStatus.FindAllStringSubmatch(help, -1) {
		f[fmt.Sprintf("status %s is %s", status[1], cmp.Or(status[2], "listed"))] = true
	}
	for _, name := range variable.FindAllString(help, -1) {
		f["fermata reads "+name] = true
	}
}

// hasHiddenFlag reports whether a command knows a flag that its help does not list. The value may be invalid.
func hasHiddenFlag(binary string, command []string, name string) bool {
	said, _ := exec.Command(binary, append(slices.Clone(command), name+"=1", "--help")...).CombinedOutput()
	return !strings.Contains(string(said), "unknown flag")
}
