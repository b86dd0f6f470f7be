// Package guestagent is a client for the QEMU guest agent, a program that runs in the guest
// (qga/qapi-schema.json in QEMU).
package guestagent

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"time"

	"fermata/protocol/wait"
)

// maxLine limits the length of an answer, because a guest is not trusted.
const maxLine = 64 << 10

// pollEvery is the time between two questions whether a command has ended.
const pollEvery = 10 * time.Millisecond

var (
	// ErrSilent says that the agent has not answered, and that it was not asked to do anything.
	ErrSilent = errors.New("the guest agent does not answer (is qemu-guest-agent running in the guest?)")
	// errRefused says that the agent has answered with an error. Its text comes from the guest.
	errRefused = errors.New("the guest agent refused")
)

// Agent connects to the port of a guest's agent. Each method uses a connection of its own. If its context
// ends first, the guest may still carry out the request.
//
// Concurrency: the port serves one connection at a time; other callers wait.
type Agent func(context.Context) (net.Conn, error)

// Ping returns when the agent has answered.
func (a Agent) Ping(ctx context.Context) error {
	return a.talk(ctx, func(*client) error { return nil })
}

// SetClock sets the guest's real-time clock to the host's. Its monotonic clock does not jump.
func (a Agent) SetClock(ctx context.Context) error {
	return a.talk(ctx, func(c *client) error {
		return c.call("guest-set-time", map[string]any{"time": time.Now().UnixNano()}, nil)
	})
}

// Freeze flushes the guest's file systems, and blocks all writes to them. Until Thaw, the agent refuses
// everything but Ping.
func (a Agent) Freeze(ctx context.Context) error {
	return a.talk(ctx, func(c *client) error { return c.call("guest-fsfreeze-freeze", struct{}{}, nil) })
}

// Thaw ends a Freeze. It is no error if nothing is frozen, or if the agent is not allowed to freeze anything.
func (a Agent) Thaw(ctx context.Context) error {
	return a.talk(ctx, func(c *client) error {
		refusal := c.call("guest-fsfreeze-thaw", struct{}{}, nil)
		if !errors.Is(refusal, errRefused) {
			return refusal
		}
		var status string
		switch err := c.call("guest-fsfreeze-status", struct{}{}, &status); {
		case status == "frozen":
			return refusal
		case errors.Is(err, errRefused):
			return nil
		default:
			return err
		}
	})
}

// Process is a program that was started in the guest.
type Process struct {
	PID int64 `json:"pid"`
}

// Start starts a program in the guest. Its output is discarded.
//
// Preconditions: command is not empty.
func (a Agent) Start(ctx context.Context, command []string) (p Process, err error) {
	err = a.talk(ctx, func(c *client) error {
		return c.call("guest-exec", map[string]any{"path": command[0], "arg": command[1:]}, &p)
	})
	return p, err
}

// Wait waits for a program, and returns an error unless it ends with status 0. over is false if the program
// may still be running.
func (a Agent) Wait(ctx context.Context, p Process) (over bool, err error) {
	var status struct {
		Exited           bool
		ExitCode, Signal int
	}
	err = a.talk(ctx, func(c *client) error {
		return wait.Until(ctx, pollEvery, func() (bool, error) {
			err := c.call("guest-exec-status", p, &status)
			return status.Exited, err
		})
	})
	switch {
	case status.Signal != 0:
		err = fmt.Errorf("killed by signal %d", status.Signal)
	case status.ExitCode != 0:
		err = fmt.Errorf("exit status %d", status.ExitCode)
	}
	return status.Exited || errors.Is(err, errRefused), err // the agent refuses programs that it does not know
}

// talk connects to the agent, and calls do once it has answered.
func (a Agent) talk(ctx context.Context, do func(*client) error) error {
	conn, err := a(ctx)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrSilent, err)
	}
	defer conn.Close()
	release := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer release()
	c := &client{conn: conn, r: bufio.NewReaderSize(conn, maxLine)}
	if err := c.sync(); err != nil {
		return fmt.Errorf("%w: %w", ErrSilent, cmp.Or(context.Cause(ctx), err))
	}
	if err := do(c); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}

// client speaks the agent's protocol: one line of JSON for each request and each answer.
type client struct {
	conn net.Conn
	r    *bufio.Reader
}

// sync discards anything that an earlier caller may have left in the connection, in both
// directions. The byte 0xff is never part of JSON and resets both parsers.
func (c *client) sync() error {
	if _, err := c.conn.Write([]byte{0xff}); err != nil {
		return err
	}
	id := rand.Int32()
	if err := c.send("guest-sync-delimited", map[string]any{"id": id}); err != nil {
		return err
	}
	for {
		b, err := c.r.ReadByte()
		if err != nil {
			return err
		}
		if b != 0xff {
			continue
		}
		var got int64
		if err := c.answer(&got); err == nil && got == int64(id) {
			return nil
		} else if errors.Is(err, io.EOF) {
			return err
		}
	}
}

func (c *client) call(command string, arguments, into any) error {
	if err := c.send(command, arguments); err != nil {
		return err
	}
	if err := c.answer(into); err != nil {
		return fmt.Errorf("%s: %w%s", command, err, remedy(command, err))
	}
	return nil
}

func (c *client) send(command string, arguments any) error {
	b, err := json.Marshal(map[string]any{"execute": command, "arguments": arguments})
	if err != nil {
		return err
	}
	_, err = c.conn.Write(append(b, '\n'))
	return err
}

func (c *client) answer(into any) error {
	line, err := c.r.ReadSlice('\n')
	if err != nil {
		return err
	}
	var reply struct {
		Return json.RawMessage `json:"return"`
		Error  *struct {
			Desc string `json:"desc"`
		} `json:"error"`
	}
	if err := json.Unmarshal(line, &reply); err != nil {
		return fmt.Errorf("parse the guest agent's answer: %w", err)
	}
	if reply.Error != nil {
		return fmt.Errorf("%w: %s", errRefused, reply.Error.Desc)
	}
	if into == nil {
		return nil
	}
	return json.Unmarshal(reply.Return, into)
}
