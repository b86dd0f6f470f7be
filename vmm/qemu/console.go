package qemu

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"fermata/vmm"
)

// consoleFD is the descriptor of the console's listener in QEMU. It takes the place of standard input, which QEMU
// does not read, because agents of other versions rely on the numbers of the other descriptors.
const consoleFD = 0

func (c Config) consoleSocketPath() string { return filepath.Join(c.Dir, "console.sock") }

// consoleArgument returns the backend of the serial port. QEMU writes all output to the log file, whether somebody is
// connected to the socket or not (qemu_chr_write_buffer in chardev/char.c).
func (c Config) consoleArgument() string {
	return fmt.Sprintf("socket,id=console,fd=%d,server=on,wait=off,logappend=on,logfile=/dev/fdset/%d",
		consoleFD, c.inheritedFD(inheritedConsole))
}

// DialConsole connects to the guest's serial port. QEMU serves one connection at a time. The caller must keep reading,
// or the guest's output stalls, and its log repeats bytes; see DialKeyboard.
func (m *Machine) DialConsole(ctx context.Context) (net.Conn, error) {
	if err := m.takesInput(); err != nil {
		return nil, err
	}
	return m.dialPort(ctx, m.state.Config.consoleSocketPath())
}

func (m *Machine) takesInput() error {
	if _, err := os.Stat(m.state.Config.consoleSocketPath()); m.state.Foreign != nil || errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("guest %s: %w: its console takes no input, because it was adopted or started by an "+
			"earlier version", m.Name(), vmm.ErrUnsupported)
	}
	return nil
}
