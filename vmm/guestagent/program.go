package guestagent

import (
	"context"
	"errors"
	"time"
)

// The commands that only the init of a container has. Checkpoints keep inits, so their meaning must not change.
const (
	CommandKillable = "fermata-program-killable"
	CommandKill     = "fermata-program-kill" // takes "time" in nanoseconds, and returns a Kill
	CommandRelease  = "fermata-program-release"
)

// ErrNoInit says that the agent does not know these commands.
var ErrNoInit = errors.New("it is no container, or an older release has created it")

// Kill is what KillProgram has done.
type Kill struct {
	Hit  bool `json:"hit"`  // the program was running
	Held bool `json:"held"` // its policy does not restart it
}

// Killable returns an error unless the guest can carry out KillProgram.
func (a Agent) Killable(ctx context.Context) error {
	return a.talk(ctx, func(c *client) error {
		var obstacle string
		switch err := c.call(CommandKillable, struct{}{}, &obstacle); {
		case errors.Is(err, errRefused):
			return ErrNoInit
		case obstacle != "":
			return errors.New(obstacle)
		default:
			return err
		}
	})
}

// KillProgram kills the program of a container, and all that it has started. If it is Held, the guest starts it again
// when it has been down for a time, or at ReleaseProgram.
func (a Agent) KillProgram(ctx context.Context, down time.Duration) (k Kill, err error) {
	err = a.talk(ctx, func(c *client) error { return c.call(CommandKill, map[string]time.Duration{"time": down}, &k) })
	return k, err
}

// ReleaseProgram lets a program that is Held start. It does nothing to any other.
func (a Agent) ReleaseProgram(ctx context.Context) error {
	return a.talk(ctx, func(c *client) error { return c.call(CommandRelease, struct{}{}, nil) })
}
