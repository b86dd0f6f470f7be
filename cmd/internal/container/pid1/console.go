package pid1

import (
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
)

// serialPort is the console. Unlike /dev/console, it can be a controlling terminal.
const serialPort = "/dev/ttyS0"

// takeConsole makes the console the terminal of our session, so that programs can have its foreground.
func takeConsole() error {
	if _, err := unix.Setsid(); err != nil {
		return fmt.Errorf("begin a session: %w", err)
	}
	port, err := os.OpenFile(serialPort, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(unix.IoctlSetInt(int(port.Fd()), unix.TIOCSCTTY, 1), port.Close())
}

// start starts a program that writes to the console. It has input only if it is interactive, and that is a terminal.
func (g *guest) start(in process.Starter, as process.Identity, interactive bool,
	args ...string) (*process.Process, error) {
	c := process.Command{Args: args, As: as}
	if g.relay != nil {
		c.Files[1] = g.relay.in
	} else {
		port, err := os.OpenFile(serialPort, os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}
		defer func() { _ = port.Close() }() // nothing was written
		if c.Files[1] = port; interactive {
			c.Files[0], c.Terminal = port, process.Foreground
		}
	}
	c.Files[2] = c.Files[1]
	if err := c.Files[1].Chown(int(as.UID), -1); err != nil { // for /dev/stdout
		return nil, err
	}
	if as.UID != 0 { // the loads of campaigns write there
		if err := os.Chown("/dev/console", int(as.UID), -1); err != nil {
			return nil, err
		}
	}
	return in.Start(c)
}

// drainConsole waits until the console has sent all output. tcdrain would need the terminal's foreground.
func drainConsole() {
	poll(time.Minute, func() bool {
		unsent, err := unix.IoctlGetInt(int(os.Stdout.Fd()), unix.TIOCOUTQ)
		return err != nil || unsent == 0
	})
}
