package kernelnet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"fermata/internal/rawfd"
	"fermata/protocol/wait"
)

// tools are what the cards of a namespace share.
type tools struct {
	// socket writes to any tap, past its gate. Unlike a program's redirect, it learns whether there was room.
	socket *os.File

	mu    sync.Mutex
	spare *os.File // a tap for settle; guarded by mu
}

func (s *Space) newTools() (*tools, error) {
	t := &tools{}
	err := s.Do(func() error {
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0) // it receives nothing
		if err != nil {
			return fmt.Errorf("open a packet socket: %w", err)
		}
		t.socket = os.NewFile(uintptr(fd), "packet socket")
		return unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_QDISC_BYPASS, 1)
	})
	if err == nil {
		t.spare, err = s.openQueue("spare%d", unix.IFF_MULTI_QUEUE)
	}
	if err != nil {
		return nil, errors.Join(err, t.close())
	}
	return t, nil
}

// settle returns when each packet that a program was handling has reached its device. It detaches a queue, for which
// Linux waits for an expedited RCU grace period (__tun_detach in drivers/net/tun.c).
func (t *tools) settle() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, flag := range []uint16{unix.IFF_DETACH_QUEUE, unix.IFF_ATTACH_QUEUE} {
		request, _ := unix.NewIfreq("") // only a long name fails
		request.SetUint16(flag)
		if err := ioctl(t.spare, unix.TUNSETQUEUE, request); err != nil {
			return fmt.Errorf("wait for packets in the kernel: %w", err)
		}
	}
	return nil
}

func (t *tools) close() error { return closeAll(t.socket, t.spare) }

// closeAll closes those files that are not nil side by side, because each waits for grace periods.
func closeAll(files ...*os.File) error {
	errs := make([]error, len(files))
	var closing sync.WaitGroup
	for i, f := range files {
		if f != nil {
			closing.Go(func() { errs[i] = f.Close() })
		}
	}
	closing.Wait()
	return errors.Join(errs...)
}

// A sentinel is a frame whose loss or delivery does not matter: no card has its addresses, and its EtherType is for
// local experiments. The number of its queue follows this head.
const sentinelHead = "\x02\xfe\x5e\x00\x00\x01\x02\xfe\x5e\x00\x00\x02\x88\xb5fermata sentinel"

func sentinel(queue int) []byte {
	frame := make([]byte, 60) // the smallest on a wire
	frame[copy(frame, sentinelHead)] = byte(queue)
	return frame
}

func isSentinel(frame []byte) bool { return bytes.HasPrefix(frame, []byte(sentinelHead)) }

// The kernel does not report when a tap becomes empty, so it is polled.
const minPoll, maxPoll = 20 * time.Microsecond, time.Millisecond

// inlet is the way into a guest's tap for frames from this process.
type inlet struct {
	tap     Tap
	index   int
	tools   *tools
	refused func() // is called when the tap has counted a drop of a frame that the caller still has
}

// Write puts a frame into the guest's tap, also if its gate is closed. It never waits.
//
// On error unix.ENOBUFS, which is not wrapped: the tap is full.
func (in inlet) Write(frame []byte) error {
	err := rawfd.With(in.tools.socket, func(fd int) error {
		return unix.Sendto(fd, frame, unix.MSG_DONTWAIT, &unix.SockaddrLinklayer{Ifindex: in.index})
	})
	if errors.Is(err, unix.ENOBUFS) {
		in.refused()
	}
	return err
}

// Plug gives each queue a sentinel. That must precede all frames for a guest that is stopped: QEMU then reads one of
// each queue itself, and discards it when it starts vhost-net (virtio_net_vhost_status in hw/net/virtio-net.c).
func (in inlet) Plug() error {
	attached, _, err := in.tap.poll()
	for queue := 0; queue < attached && err == nil; queue++ {
		err = in.Write(sentinel(queue))
	}
	return err
}

// drain waits until all frames that were in the tap are in the guest's memory. An empty tap does not prove that: QEMU
// may hold one, and vhost-net 64. But they take more only when they hold none, so the tap must become empty twice.
func (t Tap) drain(ctx context.Context, plug func() error) error {
	empty := func() (bool, error) {
		unread, err := t.Unread()
		return !unread, err
	}
	if err := wait.Backoff(ctx, minPoll, maxPoll, empty); err != nil {
		return err
	}
	if err := plug(); err != nil {
		return err
	}
	return wait.Backoff(ctx, minPoll, maxPoll, empty)
}
