package lab

import (
	"context"
	"io"
	"os"
)

// lifelineMark is an environment variable. It tells a daemon that its standard input is a pipe whose other end only its
// lab has. PR_SET_PDEATHSIG would not do: that signal comes once for each thread of a killed parent (prctl(2)), and a
// second interrupt makes an agent leave its guests behind.
const lifelineMark = "FERMATA_LAB_LIFELINE"

func hasLifeline() bool { return os.Getenv(lifelineMark) == "1" }

// WhileLabLives returns a context for a daemon. If a rootless lab has started this process, the context ends with cause
// once that lab is gone.
func WhileLabLives(ctx context.Context, cause error) context.Context {
	if !hasLifeline() {
		return ctx
	}
	ctx, cancel := context.WithCancelCause(ctx)
	go func() { // for the rest of the process
		_, _ = io.Copy(io.Discard, os.Stdin) // nothing is sent
		cancel(cause)
	}()
	return ctx
}
