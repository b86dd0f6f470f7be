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

// seeOut follows the event SHUTDOWN. It returns when the connection has ended, or QEMU has answered, as it does with
// -no-shutdown.
func (m *Monitor) seeOut(client *qmp.Client) {
	select {
	case <-client.Done():
		return
	case <-time.After(wakeEvery):
	}
	for ; ; m.wake() {
		ctx, cancel := context.WithTimeout(context.Background(), wakeEvery)
		err := client.Execute(ctx, "query-status", nil, nil)
		if cancel(); !errors.Is(err, context.DeadlineExceeded) {
			return
		}
	}
}

// dial connects to the monitor. If QEMU has begun to exit before that, only its log says so.
func (m *Monitor) dial(ctx context.Context) (*qmp.Client, error) {
	dialling, done := context.WithCancel(ctx)
	defer done()
	go func() {
		for wait.For(dialling, wakeEvery) == nil {
			if bytes.Contains(endOf(m.log), []byte(ShutdownTrace)) {
				m.wake()
			}
		}
	}()
	return qmp.Dial(ctx, m.socket)
}

// wake signals each eventfd of QEMU, because nothing says which one belongs to its main loop. The others only make it
// look for work. A signal would do as well, but the QEMUs of jobs block all that they handle.
func (m *Monitor) wake() {
	dir := fmt.Sprintf("/proc/%d/fd/", m.proc.PID())
	entries, _ := os.ReadDir(dir) // none if it has ended
	for _, e := range entries {
		if !isEventFD(dir + e.Name()) {
			continue
		}
		fd, _ := strconv.Atoi(e.Name())
		f, err := m.proc.TakeFile(fd, "eventfd")
		if err != nil {
			continue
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
