package kernelnet

import (
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/internal/offload"
	"fermata/internal/rawfd"
)

// Outlet is a tap on which this process gets packets.
//
// Concurrency: only one goroutine at a time may read its packets.
type Outlet struct {
	file     *os.File
	index    int
	buffer   []byte
	splitter offload.Splitter
}

// newOutlet makes a tap that takes long packets whole, so that it gives one for each that a program has counted.
func (s *Space) newOutlet(name string) (*Outlet, error) {
	tap, err := s.newTap(name, 1)
	if err != nil {
		return nil, err
	}
	const offloads = unix.TUN_F_CSUM | unix.TUN_F_TSO4 | unix.TUN_F_TSO6 | unix.TUN_F_TSO_ECN
	err = rawfd.With(tap[0], func(fd int) error { return unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, offloads) })
	if err != nil {
		return nil, errors.Join(fmt.Errorf("set the offloads of a tap: %w", err), tap.Close())
	}
	return s.outletOf(tap[0])
}

// outletOf takes ownership of the file, even if it fails.
func (s *Space) outletOf(file *os.File) (*Outlet, error) {
	device, err := s.device(file)
	if err == nil {
		err = s.netlink.LinkSetUp(device)
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return &Outlet{file: file, index: device.Attrs().Index, buffer: make([]byte, packetBytes)}, nil
}

// Unread reports whether there is a packet.
func (o *Outlet) Unread() (bool, error) { return Tap{o.file}.Unread() }

// Await waits for a packet, or returns os.ErrDeadlineExceeded.
func (o *Outlet) Await() error {
	raw, err := o.file.SyscallConn()
	if err != nil {
		return err
	}
	waited := raw.Read(func(uintptr) (unread bool) {
		unread, err = o.Unread()
		return unread || err != nil
	})
	return errors.Join(waited, err)
}

// SetDeadline bounds Await, also one that is waiting. The zero time is no bound.
func (o *Outlet) SetDeadline(t time.Time) error { return o.file.SetReadDeadline(t) }

// read returns the frames of the next packet, or none if there is no packet. They are valid until the next call.
func (o *Outlet) read() (frames [][]byte, err error) {
	err = rawfd.With(o.file, func(fd int) error {
		n, err := unix.Read(fd, o.buffer)
		if err == nil {
			frames = o.splitter.Split(o.buffer[:n], offload.HeaderBytes)
		} else if !errors.Is(err, unix.EAGAIN) {
			return fmt.Errorf("read a tap: %w", err)
		}
		return nil
	})
	return frames, err
}
