package kernelnet

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/vishvananda/netlink"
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
// The device goes up after the steps that prepare it.
func (s *Space) newOutlet(name string, prepare ...func(netlink.Link) error) (*Outlet, error) {
	tap, err := s.newTap(name, 1)
	if err != nil {
		return nil, err
	}
	const offloads = unix.TUN_F_CSUM | unix.TUN_F_TSO4 | unix.TUN_F_TSO6 | unix.TUN_F_TSO_ECN
	err = rawfd.With(tap[0], func(fd int) error { return unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, offloads) })
	if err != nil {
		return nil, errors.Join(fmt.Errorf("set the offloads of a tap: %w", err), tap.Close())
	}
	return s.outletOf(tap[0], prepare...)
}

// outletOf takes ownership of the file, even if it fails.
func (s *Space) outletOf(file *os.File, prepare ...func(netlink.Link) error) (*Outlet, error) {
	device, err := s.device(file)
	for i := 0; i < len(prepare) && err == nil; i++ {
		err = prepare[i](device)
	}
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
func (o *Outlet) read() ([][]byte, error) {
	packet, err := o.readPacket()
	if len(packet) == 0 {
		return nil, err
	}
	return o.splitter.Split(packet, offload.HeaderBytes), nil
}

// readPacket is read for the packet itself, with its header.
func (o *Outlet) readPacket() (packet []byte, err error) {
	err = rawfd.With(o.file, func(fd int) error {
		n, err := unix.Read(fd, o.buffer)
		if err == nil {
			packet = o.buffer[:n]
		} else if !errors.Is(err, unix.EAGAIN) {
			return fmt.Errorf("read a tap: %w", err)
		}
		return nil
	})
	return packet, err
}
