package sshd

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
	"fermata/protocol/text"
)

// ofOwnScripts are the variables that Fermata's scripts get. Others of the image could change what these do.
var ofOwnScripts = []string{"PATH", "HOME", "LD_LIBRARY_PATH"}

// commandOf returns the program for a command line, and its identity. A line that only names a program and its
// arguments needs no shell, which would add variables and drop some.
func commandOf(line string, id process.Identity, carried bool) ([]string, process.Identity) {
	if args := words(line); args != nil && id.Getenv("BASH_FUNC_"+args[0]+"%%") == "" && id.CanStart(args[0]) {
		if len(args) > 2 && strings.HasPrefix(args[2], plan.OwnScript) {
			id.Umask, id.Env = nil, slices.DeleteFunc(slices.Clone(id.Env), func(v string) bool {
				return !slices.Contains(ofOwnScripts, nameOf(v))
			})
		}
		return args, id
	}
	shell := process.Shell("/bin/sh")
	switch {
	case carried && process.IsProgram("/bin/bash"): // other shells drop the functions that bash has exported
		return []string{"/bin/bash", "--norc", "-c", line}, id
	case carried && slices.ContainsFunc(id.Env, func(v string) bool { return !syntax.ValidName(nameOf(v)) }):
		shell = process.Shell() // dash drops these
	}
	return []string{shell, "-c", aliases(shell, id) + line}, id
}

func nameOf(variable string) string {
	name, _, _ := strings.Cut(variable, "=")
	return name
}

// words is the inverse of text.Command. It returns nil for any other line.
func words(line string) (all []string) {
	var word []byte
	for i, quoted := 0, false; i < len(line); i++ {
		switch c := line[i]; {
		case c == '\'':
			quoted = !quoted
		case !quoted && c == '\\' && i+1 < len(line):
			i++
			word = append(word, line[i])
		case !quoted && c == ' ':
			all, word = append(all, string(word)), nil
		default:
			word = append(word, c)
		}
	}
	if all = append(all, string(word)); text.Command(all...) != line || strings.Contains(all[0], "=") {
		return nil
	}
	return all
}

// aliases returns a line that makes our BusyBox run the image's programs. It would prefer its own of the same name,
// whatever PATH says (FEATURE_SH_STANDALONE). That of an image only has to run our commands for a shutdown.
func aliases(shell string, id process.Identity) (line string) {
	switch own, err := filepath.EvalSymlinks(shell); {
	case err != nil || filepath.Base(own) != filepath.Base(plan.BusyBox):
		return ""
	case own != plan.BusyBox:
		for _, name := range plan.ShutdownCommands {
			if path, err := id.Find(name); err == nil {
				line += text.Command("alias", name+"="+text.Command(path)) + "; "
			}
		}
		return line + "\n"
	}
	applets, _ := os.ReadDir(plan.Tools) // they are in memory
	for _, a := range applets {
		if path, err := id.Find(a.Name()); err == nil &&
			(filepath.Dir(path) != plan.Tools || slices.Contains(plan.ShutdownCommands, a.Name())) {
			line += text.Command("alias", a.Name()+"="+text.Command(path)) + "; "
		}
	}
	return line + "\n"
}
