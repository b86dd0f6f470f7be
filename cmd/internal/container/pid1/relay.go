package pid1

import (
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// relay is a pipe to the console, for programs that must not take their output for a terminal. It never ends.
type relay struct {
	in  *os.File
	out int

	mu     sync.Mutex // keeps the order
	buffer []byte     // guarded by mu
}

func newRelay() (*relay, error) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return nil, err
	}
	r := &relay{in: os.NewFile(uintptr(ends[1]), "output"), out: ends[0]}
	go func() {
		for {
			_, _ = unix.Poll([]unix.PollFd{{Fd: int32(r.out), Events: unix.POLLIN}}, -1) // a signal interrupts it
			r.flush()
		}
	}()
	return r, nil
}

// flush passes on all that has been written so far. r may be nil.
func (r *relay) flush() {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	waiting, err := unix.IoctlGetInt(r.out, unix.TIOCINQ) // FIONREAD
	if err != nil || waiting == 0 {
		return
	}
	r.buffer = append(r.buffer[:0], make([]byte, waiting)...)
	if n, err := unix.Read(r.out, r.buffer); err == nil {
		_, _ = os.Stdout.Write(r.buffer[:n]) // there is no other place to report to
	}
}
