package scenario

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/protocol/injection"
)

// CommandKind is the kind of fault that a trial injects by itself, with a command of the user's.
const CommandKind = "command"

// commandKeys are the keys that only such a fault has.
var commandKeys = []string{"run", "host", "undo", "user", "timeout"}

// Command is a fault that runs in its guests, or on the host.
type Command struct {
	run, host, undo, user string
	timeout               time.Duration
}

func (c *Command) set(key, value string) (err error) {
	if key == "timeout" {
		c.timeout, err = parseDuration(value)
	} else {
		*map[string]*string{"run": &c.run, "host": &c.host, "undo": &c.undo, "user": &c.user}[key] = value
	}
	return err
}

// Begin returns the step that begins the fault. Its guests are those of the Strike.
func (c Command) Begin() Step {
	return Step{Run: c.run, Host: c.host, User: c.user, Timeout: cmp.Or(c.timeout, stepTimeout)}
}

// Undo returns the step that ends the fault, in the same places, if there is one.
func (c Command) Undo() (s Step, exists bool) {
	if s = c.Begin(); c.host != "" {
		s.Host = c.undo
	} else {
		s.Run = c.undo
	}
	return s, c.undo != ""
}

func (s Strike) checkCommand(f Fault) error {
	for _, k := range injection.Keys() {
		if f.Get(k.Name) != "" && !slices.Contains([]string{"guests", "for", "seed"}, k.Name) {
			return fmt.Errorf("a command does not take %q", k.Name)
		}
	}
	switch c := s.Command; {
	case (c.run == "") == (c.host == ""):
		return errors.New(`a command needs either "run" or "host"`)
	case (c.run == "") != (s.Guests == nil):
		return errors.New(`a command needs "guests" with "run", and has none with "host"`)
	case c.user != "" && c.run == "":
		return errors.New(`a command has a "user" only with "run"`)
	case (c.undo == "") != (s.Lasts() == 0):
		return errors.New(`a command needs both "undo" and "for", or neither`)
	case s.Lasts() > injection.MaxTime:
		return errors.New("no time may be longer than 24h")
	}
	return nil
}

// HostCommands returns all commands of the file that run on this machine.
func (f *File) HostCommands() (all []string) {
	for _, s := range f.steps() {
		all = append(all, s.Host)
	}
	for _, l := range f.Faults() {
		if l.Get("host") != "" {
			all = append(all, l.Get("host"), l.Get("undo"))
		}
	}
	return slices.DeleteFunc(all, func(command string) bool { return command == "" })
}
