package jobscript

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/shell/shelltest"
	"fermata/protocol/fault"
)

func (r *rig) reads(f *os.File) {
	in, err := InputOf(f)
	must(r.t, err)
	r.Stdin = in
	r.t.Cleanup(func() { in.Close(); must(r.t, f.Close()) })
}

// pipe gives the job a pipe with some text. Unless it ends, it stays open.
func (r *rig) pipe(text string, ends bool) *os.File {
	read, write, err := os.Pipe()
	must(r.t, err)
	r.reads(read)
	r.t.Cleanup(func() { _ = write.Close() })
	go func() {
		if _, _ = write.WriteString(text); ends { // the output shows what has arrived
			_ = write.Close()
		}
	}()
	return read
}

func TestInput_File(t *testing.T) {
	t.Parallel()
	r := newRig(t, "cat")
	r.write("input", "read\nrest\n")
	f, err := os.OpenFile(r.onHost("input"), os.O_RDWR, 0)
	must(t, err)
	_, err = f.Seek(5, 0)
	must(t, err)
	r.reads(f)
	r.finish(0, "rest\n")
	must(t, f.Truncate(2*maxInput))
	if _, err := InputOf(f); fault.ClassOf(err) != fault.Invalid {
		t.Errorf("a file that is too large: %v", err)
	}
}

func TestInput_PipeThatIsNotReadToItsEnd(t *testing.T) {
	t.Parallel()
	r := newRig(t, "echo done")
	r.pipe("", false)
	r.finish(0, "done\n")

	r = newRig(t, "head -n 1")
	r.pipe(strings.Repeat("y\n", 4*inputPiece), false)
	if r.finish(0, "y\n"); r.Stdin.Taken() > 3*inputPiece {
		t.Errorf("%d bytes were read", r.Stdin.Taken())
	}
}

func TestInput_PipeGoesOnInTheNextAttempt(t *testing.T) {
	for tools, path := range map[string]string{"coreutils": shelltest.Coreutils, "busybox": shelltest.BusyBox(t)} {
		t.Run(tools, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, "cat")
			r.guests.path = path
			r.pipe("1\n", false)
			r.interrupt("1\n")
			r.Requeued = true
			refuses := func(text string) {
				r.pipe(text, true)
				if _, err := r.Run(t.Context(), r.guests); fault.ClassOf(err) != fault.Mismatch {
					t.Errorf("%q: %v", text, err)
				}
			}
			refuses("9\n2\n")
			r.pipe("1\n2\n", true)
			r.finish(0, "1\n2\n")
			refuses("1\n2\n3\n")
			r.SamePipe = true
			refuses("1\n9\n")
			refuses("1\n")
			r.Requeued = false // as after a failure
			refuses("1\n9\n")
		})
	}
}

// The user has forgotten the pipe, interrupts the command, and repeats it with one.
func TestInput_PipeIsNotIgnoredByACommandWithout(t *testing.T) {
	t.Parallel()
	r := newRig(t, "cat; echo done")
	r.finish(0, "done\n")
	r.Requeued, r.SamePipe = true, true
	r.pipe("", false) // as under ssh
	r.finish(0, "done\n")
	r.finish(0, "done\n") // as after a lost connection
	r.wantNotices("does not get this one", 1)
	r.pipe("1\n", true)
	must(t, r.Stdin.Await(t.Context(), 1))
	if _, err := r.Run(t.Context(), r.guests); fault.ClassOf(err) != fault.Mismatch {
		t.Errorf("a pipe with data: %v", err)
	}
}

func TestInput_PipeDoesNotEndWithASignal(t *testing.T) {
	t.Parallel()
	r := newRig(t, "cat; echo ended")
	r.pipe("1\n", true)
	r.Stdin.Doubt()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second) // a slow machine can only hide the defect
	defer cancel()
	if status, err := r.Run(ctx, r.guests); err == nil {
		t.Errorf("the command has ended with status %d", status)
	}
	r.pipe("1\n", true)
	r.Stdin.signalled.Store(time.Now().Add(time.Hour).UnixNano()) // however long the login takes
	if _, err := r.Run(t.Context(), r.guests); err == nil || !strings.Contains(err.Error(), "has ended with a signal") {
		t.Errorf("a job that goes on gets %v", err)
	}
}

// The list is what "while read" has left in a pipe, when the body of the loop is a job.
func TestInput_LeavesAListToTheLoopThatReadsIt(t *testing.T) {
	for name, c := range map[string]struct {
		lines int
		ends  bool
	}{"short": {2, true}, "slow": {2, false}, "longer than a pipe": {pipeRoom, true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			list := strings.Repeat("b\n", c.lines)
			r := newRig(t, fmt.Sprintf(`until [ $(wc -c <~/%s/stdin) -ge %d ]; do sleep 0.1; done; sleep 1; echo done`,
				stateInHome, min(len(list), lookAhead)))
			loop := r.pipe(list, c.ends)
			r.finish(0, "done\n")
			must(t, loop.SetReadDeadline(time.Now().Add(10*time.Second)))
			if left, err := io.ReadAll(io.LimitReader(loop, int64(len(list)))); string(left) != list {
				t.Errorf("the loop gets %d of %d bytes: %v", len(left), len(list), err)
			}
		})
	}
}

func TestInput_LongPipeArrivesWhole(t *testing.T) {
	t.Parallel()
	var text strings.Builder
	for i := 0; text.Len() < 2*pipeRoom; i++ {
		fmt.Fprintln(&text, i)
	}
	r := newRig(t, "sha256sum")
	r.pipe(text.String(), true)
	r.finish(0, fmt.Sprintf("%x  -\n", sha256.Sum256([]byte(text.String()))))
}

// Each vmsplice takes a buffer of its own, so few bytes fill the pipe.
func TestSparingReader_EmptiesAPipeThatIsFullEarly(t *testing.T) {
	var ends [2]int
	must(t, unix.Pipe2(ends[:], unix.O_CLOEXEC))
	pipe, text := os.NewFile(uintptr(ends[0]), "pipe"), []byte(strings.Repeat("0123456789", 100))
	go func() {
		for i := range text {
			_, _ = unix.Vmsplice(ends[1], []unix.Iovec{{Base: &text[i], Len: 1}}, 0) // then the text differs
		}
		_ = unix.Close(ends[1])
	}()
	got, err := io.ReadAll(&sparingReader{pipe: pipe})
	if must(t, errors.Join(err, pipe.Close())); !bytes.Equal(got, text) {
		t.Errorf("it has read %q", got)
	}
}
