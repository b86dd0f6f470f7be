package tcpend

import (
	"context"
	"errors"
	"io"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// pipeEnd is one end of a connection without buffers.
type pipeEnd struct {
	*io.PipeReader
	*io.PipeWriter
	closed context.Context // ends when either end is closed
	close  func()
}

func (e pipeEnd) CloseWrite() error   { return e.PipeWriter.Close() }
func (pipeEnd) Flush(context.Context) {}

func (e pipeEnd) Wait() error {
	<-e.closed.Done()
	return syscall.ECONNRESET
}

func (e pipeEnd) Close() error {
	e.close()
	return errors.Join(e.PipeReader.CloseWithError(syscall.EPIPE), e.PipeWriter.CloseWithError(syscall.ECONNRESET))
}

func pipeEnds() (a, b pipeEnd) {
	a.closed, a.close = context.WithCancel(context.Background())
	b = a
	a.PipeReader, b.PipeWriter = io.Pipe()
	b.PipeReader, a.PipeWriter = io.Pipe()
	return a, b
}

// spliced returns the far ends of a Splice, and its result.
func spliced(t *testing.T) (guest, peer pipeEnd, result <-chan error) {
	guest, toGuest := pipeEnds()
	peer, toPeer := pipeEnds()
	ended := make(chan error, 1)
	go func() { ended <- Splice(t.Context(), toGuest, toPeer, 64<<10) }()
	return guest, peer, ended
}

// leave has an end say its last words and go. The other end has not read them, and finds out by writing.
func leave(t *testing.T, leaving, other pipeEnd) {
	t.Helper()
	_, err := io.WriteString(leaving, "last words")
	must(t, errors.Join(err, leaving.Close()))
	_, err = io.WriteString(other, "anybody there?")
	must(t, err)
}

func TestSplice_KeepsTheLastWordsForAPausedGuest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guest, peer, result := spliced(t)
		leave(t, peer, guest)
		time.Sleep(12 * time.Hour)
		_, err := guest.Write(make([]byte, maxDiscard/2))
		must(t, err)
		if got, err := io.ReadAll(guest); string(got) != "last words" || !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("read %q, %v; want the last words, and a reset", got, err)
		}
		must(t, <-result)
	})
}

func TestSplice_StopsAGuestThatOnlyWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guest, peer, _ := spliced(t)
		leave(t, peer, guest)
		if _, err := guest.Write(make([]byte, 2*maxDiscard)); !errors.Is(err, syscall.EPIPE) {
			t.Errorf("write: %v, want %v", err, syscall.EPIPE)
		}
	})
}

func TestSplice_GivesUpOnAPeerThatDoesNotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guest, peer, result := spliced(t)
		begun := time.Now()
		leave(t, guest, peer)
		if err := <-result; time.Since(begun) != grace {
			t.Errorf("ended with %v after %s, want %s", err, time.Since(begun), grace)
		}
	})
}

func TestSplice_GivesUpOnAGuestThatDoesNotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guest, peer, result := spliced(t)
		begun := time.Now()
		leave(t, peer, guest)
		if err := <-result; time.Since(begun) != patience {
			t.Errorf("ended with %v after %s, want %s", err, time.Since(begun), patience)
		}
	})
}

func TestSplice_ResetsAPeerWhoseBytesTheGuestHasRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guest, peer, _ := spliced(t)
		_, err := io.WriteString(guest, "answer")
		must(t, errors.Join(err, guest.CloseWrite(), guest.PipeReader.Close()))
		_, err = io.WriteString(peer, "upload")
		must(t, err)
		synctest.Wait()
		if got, err := io.ReadAll(peer); string(got) != "answer" || !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("read %q, %v; want the answer, and a reset", got, err)
		}
	})
}
