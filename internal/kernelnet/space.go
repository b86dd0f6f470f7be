package kernelnet

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"fermata/internal/rawfd"
	"fermata/protocol/thread"
)

// Space is a network namespace. It lasts while a process has it or one of its taps open.
type Space struct {
	file    *os.File
	netlink *netlink.Handle
}

// NewSpace makes a namespace that sends nothing itself.
func NewSpace() (*Space, error) {
	var file *os.File
	err := thread.Throwaway(func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		err = os.WriteFile("/proc/sys/net/ipv6/conf/default/disable_ipv6", []byte("1"), 0)
		if err == nil || errors.Is(err, fs.ErrNotExist) {
			file, err = os.Open("/proc/thread-self/ns/net")
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("make a network namespace: %w", err)
	}
	return openSpace(file)
}

// SpaceOf returns the namespace of a tap.
func SpaceOf(tap Tap) (*Space, error) {
	var ns int
	err := rawfd.With(tap[0], func(fd int) (err error) {
		ns, err = unix.IoctlRetInt(fd, unix.TUNGETDEVNETNS)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("find the namespace of a tap: %w", err)
	}
	return openSpace(os.NewFile(uintptr(ns), "namespace"))
}

func openSpace(file *os.File) (*Space, error) {
	s := &Space{file: file}
	err := s.Do(func() (err error) {
		s.netlink, err = netlink.NewHandle(unix.NETLINK_ROUTE)
		return err
	})
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return s, nil
}

// Do runs a function in the namespace; see thread.InNetwork.
func (s *Space) Do(do func() error) error {
	return rawfd.With(s.file, func(fd int) error { return thread.InNetwork(fd, do) })
}

// Close must be the last call.
func (s *Space) Close() error {
	s.netlink.Close()
	return s.file.Close()
}

// has returns an error unless a tap is in the namespace.
func (s *Space) has(tap Tap) error {
	other, err := SpaceOf(tap)
	if err != nil {
		return err
	}
	ours, ourErr := s.file.Stat()
	its, itsErr := other.file.Stat()
	if err := errors.Join(ourErr, itsErr, other.Close()); err != nil || os.SameFile(ours, its) {
		return err
	}
	return errors.New("its tap is not in the namespace of its network")
}

// device returns the device of a tap, with its present counters.
func (s *Space) device(tap *os.File) (netlink.Link, error) {
	request, _ := unix.NewIfreq("") // only a long name fails
	if err := ioctl(tap, unix.TUNGETIFF, request); err != nil {
		return nil, fmt.Errorf("ask a tap for its name: %w", err)
	}
	device, err := s.netlink.LinkByName(request.Name())
	if err != nil {
		return nil, fmt.Errorf("find tap %s: %w", request.Name(), err)
	}
	return device, nil
}

// openQueue makes a tap, or one more queue of it. The kernel replaces %d in the name.
func (s *Space) openQueue(name string, flags uint16) (queue *os.File, err error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR | flags)
	err = s.Do(func() error {
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open /dev/net/tun: %w", err)
		}
		if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
			return errors.Join(fmt.Errorf("make a tap: %w", err), unix.Close(fd))
		}
		queue = os.NewFile(uintptr(fd), request.Name()) // not earlier: the runtime's poller would see an error
		return nil
	})
	return queue, err
}

// NewTap makes the tap for a guest's card. It is down until the card is attached.
func (s *Space) NewTap(queues int) (Tap, error) { return s.newTap("guest%d", queues) }

// LargestMTU is that of a tap. Guests learn the network's from their cards, so taps need not refuse any frame.
const LargestMTU = 65535 - ethernetHeader

func (s *Space) newTap(name string, queues int) (tap Tap, err error) {
	defer func() {
		if err != nil {
			tap, err = nil, errors.Join(err, tap.Close())
		}
	}()
	var flags uint16
	if queues > 1 {
		flags = unix.IFF_MULTI_QUEUE
	}
	for range max(queues, 1) {
		queue, err := s.openQueue(name, flags)
		if err != nil {
			return tap, err
		}
		tap, name = append(tap, queue), queue.Name()
	}
	device, err := s.device(tap[0])
	if err != nil {
		return tap, err
	}
	err = errors.Join(s.netlink.LinkSetTxQLen(device, Depth), s.netlink.LinkSetMTU(device, LargestMTU),
		s.dropQdisc(device))
	if err != nil {
		return tap, fmt.Errorf("set up tap %s: %w", name, err)
	}
	if queues > 1 {
		return tap, steer(tap[0])
	}
	return tap, nil
}

// dropQdisc leaves a tap no place for frames but its queues, which can be polled.
func (s *Space) dropQdisc(device netlink.Link) error {
	return s.netlink.QdiscReplace(&netlink.GenericQdisc{
		QdiscType: "noqueue", QdiscAttrs: netlink.QdiscAttrs{LinkIndex: device.Attrs().Index, Parent: netlink.HANDLE_ROOT},
	})
}
