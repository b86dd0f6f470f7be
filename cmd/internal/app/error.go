package app

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// errorDocument is the error of a command as one line of JSON, for programs. Fields may
// be added, but never renamed or removed.
type errorDocument struct {
	Error struct {
		Class      string `json:"class"`       // as in the table of exit statuses
		Message    string `json:"message"`     // the text for people, hint included
		Hint       string `json:"hint"`        // what to do next; may be empty
		ExitStatus int    `json:"exit_status"` // of the command
	} `json:"error"`
}

// writeError prints the error of a command as the last line of standard error: as text,
// or as JSON if the command was to print JSON.
func writeError(env *Env, err error) {
	if !wantsJSON(env.own()) {
		fmt.Fprintf(env.Stderr, "%s: %s\n", Name, oneLine(err))
		return
	}
	var d errorDocument
	d.Error.Class, d.Error.Message, d.Error.ExitStatus = fault.ClassOf(err).String(), oneLine(err), ExitCode(err)
	d.Error.Hint = text.Shown(fault.HintOf(err))
	if errors.Is(err, ErrInterrupted) {
		d.Error.Class, d.Error.Hint = "interrupted", ""
	}
	var line bytes.Buffer
	enc := json.NewEncoder(&line)
	enc.SetEscapeHTML(false) // keep <, > and & readable
	if encErr := enc.Encode(d); encErr != nil {
		fmt.Fprintf(env.Stderr, "%s: %s\n", Name, oneLine(err)) // text is better than nothing
		return
	}
	env.Stderr.Write(line.Bytes()) // if this fails, the exit status still reports the error
}

// PassesOn declares that Args end with n words for another program, and then with more words of our own. An -o among
// the former says nothing about the format of errors.
func (e *Env) PassesOn(n, more int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	end := len(e.Args) - more
	e.ownArgs = slices.Concat(e.Args[:end-n], e.Args[end:])
}

// own returns the arguments that are meant for this program.
func (e *Env) own() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.ownArgs == nil {
		return e.Args
	}
	return e.ownArgs
}

// wantsJSON reports whether the arguments contain -o json or --log-json. It cannot ask the
// flag parser, which may have failed on these arguments.
func wantsJSON(args []string) bool {
	wants := false
	for i, a := range args {
		value, given := "", true
		switch {
		case a == "--":
			return wants
		case a == "--log-json" || a == "--log-json=true":
			return true
		case (a == "-o" || a == "--output") && i+1 < len(args):
			value = args[i+1]
		case strings.HasPrefix(a, "--output="):
			value = strings.TrimPrefix(a, "--output=")
		case strings.HasPrefix(a, "-o") && !strings.HasPrefix(a, "--"):
			value = strings.TrimPrefix(strings.TrimPrefix(a, "-o"), "=")
		default:
			given = false
		}
		if given {
			wants = value == "json"
		}
	}
	return wants
}
