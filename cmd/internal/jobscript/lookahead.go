package jobscript

import (
	"bytes"
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

const (
	// lookAhead is how much of a pipe is passed on without taking it out. It is more than the buffers in the guest
	// hold, so a command that has got all of it does read its input.
	lookAhead = 384 << 10
	// pipeRoom is the most that a user may ask for by default (pipe-max-size in pipe(7)). Ordinary writes fill at least
	// half of it.
	pipeRoom = 1 << 20
	// lookMillis is the time between two looks at a pipe, which cannot signal that it has got more.
	lookMillis = 50
)

// sparingReader reads a pipe, but leaves the first lookAhead bytes in it until more are asked for. They may be meant
// for a loop of the job's script, as in "find . | while read".
type sparingReader struct {
	pipe   *os.File
	seen   []byte // the beginning of the pipe, which it still has
	given  int    // of seen
	isFull bool   // its writer cannot go on
	taking bool
}

func (s *sparingReader) Read(p []byte) (int, error) {
	for !s.taking && s.given == len(s.seen) {
		if len(s.seen) < lookAhead && !s.isFull {
			if err := s.awaitMore(); errors.Is(err, io.EOF) {
				return 0, err
			} else if err == nil {
				continue
			}
		}
		s.taking = true // also a socket, and whatever else cannot be looked at
		if _, err := io.CopyN(io.Discard, s.pipe, int64(len(s.seen))); err != nil {
			return 0, err
		}
	}
	if s.taking {
		return s.pipe.Read(p)
	}
	n := copy(p, s.seen[s.given:])
	s.given += n
	return n, nil
}

// awaitMore returns when seen has grown, or io.EOF if it never will.
func (s *sparingReader) awaitMore() error {
	raw, err := s.pipe.SyscallConn()
	for before := len(s.seen); err == nil && len(s.seen) == before; {
		if closed := raw.Control(func(fd uintptr) { err = s.look(int(fd)) }); closed != nil {
			return closed
		}
	}
	return err
}

func (s *sparingReader) look(fd int) error {
	room, err := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0)
	if err != nil {
		return err
	}
	if room < pipeRoom {
		if more, err := unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, pipeRoom); err == nil {
			room = more
		}
	}
	hangUp := []unix.PollFd{{Fd: int32(fd)}}
	if _, err := unix.Poll(hangUp, lookMillis); err != nil && !errors.Is(err, unix.EINTR) {
		return err
	}
	size, err := unix.IoctlGetInt(fd, unix.TIOCINQ) // FIONREAD
	switch {
	case err != nil:
		return err
	case size == len(s.seen) && hangUp[0].Revents&unix.POLLHUP != 0:
		return io.EOF
	case size == len(s.seen):
		return nil
	}
	all, isFull, err := contentOf(fd, room)
	if err == nil && !bytes.HasPrefix(all, s.seen) {
		s.seen, s.given = nil, 0
		return errors.New("another process reads the pipe")
	}
	if err == nil {
		s.seen, s.isFull = all[:min(len(all), lookAhead)], isFull
	}
	return err
}

// contentOf copies a pipe that has so much room. The copy has the same buffers, so it is full if the pipe is.
func contentOf(fd, room int) (all []byte, isFull bool, _ error) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		return nil, false, err
	}
	defer func() { _, _ = unix.Close(ends[0]), unix.Close(ends[1]) }() // a pipe loses nothing by it
	if _, err := unix.FcntlInt(uintptr(ends[1]), unix.F_SETPIPE_SZ, room); err != nil {
		return nil, false, err
	}
	size, err := unix.Tee(fd, ends[1], room, unix.SPLICE_F_NONBLOCK)
	if err != nil {
		return nil, false, err
	}
	writable, err := unix.Poll([]unix.PollFd{{Fd: int32(ends[1]), Events: unix.POLLOUT}}, 0)
	if err != nil {
		return nil, false, err
	}
	all = make([]byte, size)
	n, err := unix.Read(ends[0], all)
	return all[:max(n, 0)], writable == 0, err
}
