package qemu

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
	"fermata/vmm/qmp"
)

// hangUpTime is how long QEMU may take to answer, and to lose the previous connection to a console.
const hangUpTime = 30 * time.Second

// DialKeyboard is like DialConsole, but only for input. The caller must write one byte at a time, because QEMU
// discards the part of a packet for which the serial port has no room.
//
// If a byte of output does not fit into the socket, QEMU logs it again with each retry (qemu_chr_write_buffer in
// chardev/char.c). This socket is never full, because a filter drops all output. Only sockets for packets have filters.
func (m *Machine) DialKeyboard(ctx context.Context) (net.Conn, error) {
	if err := m.takesInput(); err != nil {
		return nil, err
	}
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	near, far := os.NewFile(uintptr(fds[0]), "keyboard"), os.NewFile(uintptr(fds[1]), "keyboard")
	defer near.Close() // the connection and QEMU have their own descriptors
	defer far.Close()
	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	err = unix.SetsockoptSockFprog(fds[0], unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	if err == nil {
		err = m.addToConsole(ctx, far)
	}
	if err != nil {
		return nil, fmt.Errorf("connect to the console of guest %s: %w", m.Name(), err)
	}
	return net.FileConn(near)
}

// addToConsole makes a socket the console's connection. QEMU refuses that while it has another, and closes its copy.
func (m *Machine) addToConsole(ctx context.Context, socket *os.File) error {
	const name = "keyboard"
	begun := time.Now()
	return wait.Backoff(ctx, time.Millisecond, 100*time.Millisecond, func() (bool, error) {
		// A cancelled write would close the monitor's connection, which a checkpoint may be using.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), hangUpTime)
		defer cancel()
		if err := m.monitor.GetFD(ctx, name, socket); err != nil {
			return true, err
		}
		err := m.monitor.Execute(ctx, "add_client", map[string]string{"protocol": "console", "fdname": name}, nil)
		if _, refused := errors.AsType[*qmp.Error](err); refused && time.Since(begun) < hangUpTime {
			return false, nil
		} else if refused {
			err = fmt.Errorf("another program may be connected to it: %w", err)
		}
		return true, err
	})
}
