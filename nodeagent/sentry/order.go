// Package sentry ensures that an injected fault ends even if the agent dies or hangs.
//
// A sentry is a small process (Main) that guards one fault at one guest. The agent starts it before it changes
// anything in QEMU, and writes an Order to its standard input. If the agent lives at the deadline, it undoes the fault
// itself and kills the sentry. Otherwise the sentry undoes the fault through the guest's second monitor. It ends after
// that, or when QEMU ends.
//
// A sentry also slows a guest down, by stopping QEMU's process for a share of the time. So no guest stays stopped
// because the agent has died at the wrong moment.
//
// An Order has no version, because an agent and its sentries are always the same build. The next agent replaces them.
package sentry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"fermata/nodeagent/internal/battery"
	"fermata/vmm/process"
	"fermata/vmm/qmp"
)

// Grace is how long a sentry waits for a living agent, after the deadline and after the agent's latest Order.
const Grace = 10 * time.Second

// Standstill is the speed of a guest that runs only during Hurry and Thaw.
const Standstill = 1e-9

// Order tells a sentry what to do. It replaces the previous one.
type Order struct {
	QEMU     process.ID
	Socket   string        // of a monitor that the agent does not occupy
	Deadline time.Duration // by fencer.Now
	Undo     Undo

	// Only the first Order can slow the guest down:
	Speed float64 // share of the time in which QEMU runs, or Standstill; 0: all
	Dir   string  // of the guest; see Hurry
	Seal  string  // of Standstill: a file that is removed whenever the guest runs before the deadline

	// Least is how long the guest is slowed down, even if the sentry begins so late that this passes the deadline.
	Least time.Duration
}

// Undo says how to end a fault. It must be harmless if it is repeated, or if the fault was only partly begun.
type Undo struct {
	Commands []Command `json:"commands,omitempty"` // in this order; QEMU may refuse any of them
	Resume   bool      `json:"resume,omitempty"`   // the guest is resumed after that
	Files    []string  `json:"files,omitempty"`    // are removed last

	Battery battery.Clock `json:"battery,omitzero"` // catches up before the guest is resumed
}

// Command is a command for QEMU's monitor.
type Command struct {
	Name      string          `json:"name"`
	Arguments json.RawMessage `json:"arguments,omitempty"`
}

// Do returns a Command. It panics unless arguments is nil or can be encoded as JSON.
func Do(name string, arguments any) Command {
	if arguments == nil {
		return Command{Name: name}
	}
	encoded, err := json.Marshal(arguments)
	if err != nil {
		panic(fmt.Sprintf("encode the arguments of %s: %v", name, err))
	}
	return Command{Name: name, Arguments: encoded}
}

// Execute sends one command to a monitor. It has no arguments if they are nil.
type Execute func(ctx context.Context, name string, arguments any) error

// Send sends the command.
func (c Command) Send(ctx context.Context, execute Execute) error {
	if len(c.Arguments) == 0 {
		return execute(ctx, c.Name, nil)
	}
	return execute(ctx, c.Name, c.Arguments)
}

// Empty reports whether there is nothing to undo.
func (u Undo) Empty() bool { return len(u.Commands) == 0 && !u.Resume && len(u.Files) == 0 }

// Send sends the commands, and reports whether QEMU has refused any. It does not resume the guest.
func (u Undo) Send(ctx context.Context, execute Execute) (refused bool, _ error) {
	for _, c := range u.Commands {
		switch err := c.Send(ctx, execute); {
		case IsRefusal(err):
			refused = true
		case err != nil:
			return refused, err
		}
	}
	return refused, nil
}

// RemoveFiles removes those of the files that exist.
func (u Undo) RemoveFiles() error {
	var errs []error
	for _, path := range u.Files {
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// IsRefusal reports whether err is QEMU's answer to a command.
func IsRefusal(err error) bool { return errors.As(err, new(*qmp.Error)) }
