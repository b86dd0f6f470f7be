package monitor

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
	"fermata/vmm/descriptor"
	"fermata/vmm/qmp"
)

// QEMU 7.2 hangs if a command arrives just as it begins to exit, and status queries arrive at any time. It then sleeps
// on its main event loop, while the command waits in another (monitor_cleanup in monitor/monitor.c). Nobody would learn
// of the guest's end. From outside, that looks like a QEMU that waits for a disk, so we wake it, and never kill it.

// wakeEvery is how often a QEMU is woken that has begun to exit, and does not answer.
const wakeEvery = 500 * time.Millisecond

// seeOut is for a QEMU that has begun to exit. It returns when the connection has ended, or QEMU has answered, as it
// does with -no-shutdown.
func (m *Monitor) seeOut(client *qmp.Client) {
	select {
	case <-client.Done():
	case <-time.After(wakeEvery):
		defer m.keepWaking(func() bool { return true })()
		_ = client.Execute(context.Background(), "query-status", nil, nil) // only its return matters
	}
}

// dial connects to the monitor. If QEMU begins to exit before that is done, only its log says so.
func (m *Monitor) dial(ctx context.Context) (*qmp.Client, error) {
	leaves := func() bool { return bytes.Contains(endOf(m.log), []byte(ShutdownTrace)) }
	defer m.keepWaking(leaves)()
	client, err := qmp.Dial(ctx, m.socket)
	if err == nil && leaves() {
		go m.seeOut(client)
	}
	return client, err
}

// keepWaking wakes QEMU whenever that is due and leaves is true, until stop is called.
func (m *Monitor) keepWaking(leaves func() bool) (stop func()) {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		for wait.For(ctx, wakeEvery) == nil {
			if leaves() {
				m.wake()
			}
		}
	}()
	return stop
}

// wake signals each eventfd of QEMU, because nothing says which one belongs to its main loop. The others at most give
// the ended guest an interrupt. A signal would do as well, but the QEMUs of jobs block all that they handle.
func (m *Monitor) wake() {
	dir := fmt.Sprintf("/proc/%d/fd/", m.proc.PID())
	entries, _ := os.ReadDir(dir) // none if it has ended
	for _, e := range entries {
		if !isEventFD(dir + e.Name()) {
			continue
		}
		fd, _ := strconv.Atoi(e.Name())
		f, err := m.proc.TakeFile(fd, "eventfd")
		if errors.Is(err, unix.EBADF) {
			continue
		} else if err != nil {
			return // it has ended, or we may not trace it
		}
		// QEMU may have given the number to another file meanwhile.
		_ = descriptor.With(f, func(own int) (err error) {
			if isEventFD(fmt.Sprint("/proc/self/fd/", own)) {
				_, err = unix.Write(own, binary.NativeEndian.AppendUint64(nil, 1))
			}
			return err
		})
		_ = f.Close()
	}
}

func isEventFD(link string) bool {
	target, _ := os.Readlink(link)
	return target == "anon_inode:[eventfd]"
}
