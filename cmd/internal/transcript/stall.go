package transcript

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// stallLimit is how long a job that is in a hurry waits for the reader of a pipe.
	stallLimit = 5 * time.Second
	stallPoll  = 100 * time.Millisecond
	// pipeBuf is what a pipe takes without blocking, once poll(2) has reported room; see pipe(7).
	pipeBuf = 4096
)

var errStalled = errors.New("its reader takes nothing")

// Hurried returns the destination with writes that fail, instead of waiting for ever for the reader of a pipe, while
// hurry is above 0. Such a reader must not keep a job from its last checkpoint.
func (d Destination) Hurried(hurry *atomic.Int32) Destination {
	if d.isPipe() {
		d.Writer = &pipeWriter{file: d.file, hurry: hurry, limit: stallLimit}
	}
	return d
}

type pipeWriter struct {
	file  *os.File
	hurry *atomic.Int32
	limit time.Duration

	mu   sync.Mutex // serialises writes
	full time.Time  // since when the pipe has had no room; zero: it had some; guarded by mu
}

func (w *pipeWriter) Write(p []byte) (done int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for done < len(p) && err == nil {
		if err = w.awaitRoom(); err == nil {
			var n int
			n, err = w.file.Write(p[done:min(done+pipeBuf, len(p))])
			done += n
		}
	}
	return done, err
}

func (w *pipeWriter) awaitRoom() error {
	for patience := time.Duration(0); !w.isReady(patience); patience = stallPoll {
		if w.full.IsZero() {
			w.full = time.Now()
		} else if w.hurry.Load() > 0 && time.Since(w.full) > w.limit {
			return errStalled
		}
	}
	w.full = time.Time{}
	return nil
}

// isReady reports whether a write would not block. It may fail instead.
func (w *pipeWriter) isReady(patience time.Duration) bool {
	ready := true
	if raw, err := w.file.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // the write reports a closed file
			n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, int(patience.Milliseconds()))
			ready = n > 0 || err != nil && !errors.Is(err, unix.EINTR)
		})
	}
	return ready
}
