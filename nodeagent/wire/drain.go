package wire

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/guest"
	"fermata/vmm/descriptor"
)

// DropFrames discards the frames that are on their way to a guest. With sent, it also discards those that the guest
// has sent.
//
// Preconditions: the guest has left the data plane, and is paused if sent is set.
func DropFrames(g *guest.Guest, sent bool) error {
	for _, n := range FabricCards(g.Spec) {
		if n.Kernel {
			if err := unplug(g, n); err != nil {
				return fmt.Errorf("discard the frames of card %s: %w", n.Name, err)
			}
			continue
		}
		near, far, err := g.Machine.NICFiles(n.Name)
		if err != nil {
			return err
		}
		if err = drain(far); err == nil && sent {
			err = drain(near)
		}
		if err := errors.Join(err, near.Close(), far.Close()); err != nil {
			return fmt.Errorf("discard the frames of card %s: %w", n.Name, err)
		}
	}
	return nil
}

// FreeWrites keeps a guest's QEMU from waiting for room in its sockets, as it does from its drain to its point. It is
// for a cut that has failed, perhaps because the data plane hangs: QEMU serves no monitor while it waits.
func FreeWrites(g *guest.Guest) (err error) {
	for _, n := range FabricCards(g.Spec) {
		if n.Kernel { // a tap never makes QEMU wait
			continue
		}
		near, far, failed := g.Machine.NICFiles(n.Name)
		if failed == nil {
			failed = descriptor.With(far, func(fd int) error { return unix.SetNonblock(fd, true) })
			failed = errors.Join(failed, near.Close(), far.Close())
		}
		err = errors.Join(err, failed)
	}
	return err
}

// drain discards all datagrams that a socket has received.
func drain(socket *os.File) error {
	return descriptor.With(socket, func(fd int) error {
		var first [1]byte
		for {
			switch _, _, err := unix.Recvfrom(fd, first[:], unix.MSG_DONTWAIT); {
			case errors.Is(err, unix.EAGAIN):
				return nil
			case err != nil && !errors.Is(err, unix.EINTR):
				return os.NewSyscallError("recv", err)
			}
		}
	})
}
