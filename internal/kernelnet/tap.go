package kernelnet

import (
	"bytes"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"fermata/internal/offload"
	"fermata/internal/rawfd"
)

const (
	// Depth is the number of packets that a queue of a tap takes. Linux keeps at most 6 MiB of a TCP connection in
	// flight (tcp(7)), which is about as many frames of 1,500 bytes.
	Depth = 4096
	// MaxQueues bounds the queues of a card.
	MaxQueues = 16
	// packetBytes is more than any packet takes, with its headers.
	packetBytes = 68 << 10
)

// Tap is the queues of a guest's tap. QEMU has the same open files, and detaches those that the guest does not use.
type Tap []*os.File

// Close closes all queues.
func (t Tap) Close() (err error) {
	for _, queue := range t {
		err = errors.Join(err, queue.Close())
	}
	return err
}

// unpoll replaces the files by ones that are not in the runtime's poller, which every packet would wake. The runtime
// adds each descriptor that does not block, so each takes the place of one that does.
func (t Tap) unpoll() error {
	for i, queue := range t {
		place, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
		if err != nil {
			return fmt.Errorf("copy a tap: %w", err)
		}
		t[i] = os.NewFile(uintptr(place), queue.Name())
		err = rawfd.With(queue, func(fd int) error { return unix.Dup3(fd, place, unix.O_CLOEXEC) })
		if err := errors.Join(err, queue.Close()); err != nil {
			return fmt.Errorf("copy a tap: %w", err)
		}
	}
	return nil
}

// Unread reports whether a queue has a packet.
func (t Tap) Unread() (bool, error) {
	_, unread, err := t.poll()
	return unread, err
}

func (t Tap) poll() (attached int, unread bool, _ error) {
	for _, queue := range t {
		err := rawfd.With(queue, func(fd int) error {
			events := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
			_, err := unix.Poll(events, 0)
			for errors.Is(err, unix.EINTR) {
				_, err = unix.Poll(events, 0)
			}
			unread = unread || events[0].Revents&unix.POLLIN != 0
			return err
		})
		request, _ := unix.NewIfreq("") // only a long name fails
		if err == nil && len(t) > 1 {
			err = ioctl(queue, unix.TUNGETIFF, request)
		}
		if err != nil {
			return 0, false, fmt.Errorf("poll a tap: %w", err)
		}
		if request.Uint16()&unix.IFF_DETACH_QUEUE == 0 {
			attached++
		}
	}
	return attached, unread, nil
}

// TakeBack returns the frames that the guest has not read, also after an error.
//
// Preconditions: nothing enters the tap.
func (t Tap) TakeBack() (frames [][]byte, err error) {
	var splitter offload.Splitter
	buffer := make([]byte, packetBytes)
	for _, queue := range t {
		err = errors.Join(err, rawfd.With(queue, func(fd int) error {
			header, err := unix.IoctlGetUint32(fd, unix.TUNGETVNETHDRSZ) // QEMU sets it to the guest's
			for n := 0; err == nil; {
				if n, err = unix.Read(fd, buffer); err != nil {
					break
				}
				for _, frame := range splitter.Split(buffer[:n], int(header)) {
					if !isSentinel(frame) {
						frames = append(frames, bytes.Clone(frame))
					}
				}
			}
			if errors.Is(err, unix.EAGAIN) {
				return nil
			}
			return fmt.Errorf("read a guest's tap: %w", err)
		}))
	}
	return frames, err
}

// Unplug takes the tap down until it is attached again, and discards its frames. It needs no data plane.
func (t Tap) Unplug() error {
	s, err := SpaceOf(t)
	if err != nil {
		return err
	}
	device, err := s.device(t[0])
	if err == nil {
		err = s.netlink.LinkSetDown(device)
	}
	if err == nil {
		_, err = t.TakeBack()
	}
	return errors.Join(err, s.Close())
}

func ioctl(tap *os.File, number uint, request *unix.Ifreq) error {
	return rawfd.With(tap, func(fd int) error { return unix.IoctlIfreq(fd, number, request) })
}
