package sshd

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/internal/rawfd"
)

// terminal is a pseudoterminal. Its master stays in Go's poller, so that Close and deadlines interrupt a read.
type terminal struct {
	kind          string
	master, slave *os.File
}

// size is the payload of "window-change" (RFC 4254, 6.7).
type size struct{ Columns, Rows, Width, Height uint32 }

// openTerminal takes the payload of "pty-req" (RFC 4254, 6.2).
func openTerminal(payload []byte, owner process.Identity) (*terminal, error) {
	var wish struct {
		Kind                         string
		Columns, Rows, Width, Height uint32
		Modes                        string
	}
	if err := ssh.Unmarshal(payload, &wish); err != nil {
		return nil, err
	}
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return nil, err
	}
	t := &terminal{kind: wish.Kind, master: master}
	if err := rawfd.With(t.master, func(fd int) error {
		number, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
		if err := errors.Join(err, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0)); err != nil {
			return err
		}
		if t.slave, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
			return err
		}
		return errors.Join(t.slave.Chown(int(owner.UID), -1), t.resize(size{Columns: wish.Columns, Rows: wish.Rows}))
	}); err != nil {
		t.close()
		return nil, err
	}
	return t, nil
}

func (t *terminal) resize(to size) error {
	return rawfd.With(t.master, func(fd int) error {
		return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: uint16(to.Rows), Col: uint16(to.Columns)})
	})
}

// rest returns the output that has been written already.
func (t *terminal) rest() (all []byte) {
	const most = 1 << 20 // far more than the kernel buffers
	buffer := make([]byte, 4096)
	_ = rawfd.With(t.master, func(fd int) error { // the first error is the end
		for len(all) < most {
			n, err := unix.Read(fd, buffer)
			if n <= 0 {
				return err
			}
			all = append(all, buffer[:n]...)
		}
		return nil
	})
	return all
}

// close hangs up.
func (t *terminal) close() {
	_, _ = t.master.Close(), t.slave.Close() // the slave may be nil, or closed already
}
