package jobscript

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"fermata/cmd/internal/shell"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	// maxInput bounds the standard input, all of which the first guest keeps on its disk.
	maxInput = 1 << 30
	// inputPiece is the most that one command in the guest takes of a pipe, which is read about two pieces ahead.
	inputPiece = 4 << 20
	// silence is how long a pipe may give nothing before the user is told.
	silence = time.Minute
)

// The files in $state for the standard input. Without the first, the command has none.
//
//	stdin       all of a regular file, or what has arrived of a pipe
//	stdin.pipe  a link: it is a pipe
//	stdin.end   a link: all of the pipe has arrived
//	feeder      a link to the PID of the process that passes the pipe on

// feedFunction copies the input to its output as it arrives.
const feedFunction = `feed() {
	read -r pid rest </proc/self/stat && ln -sfn "$pid" "$state/feeder"
	exec <"$state/stdin"
	while [ -e "/proc/$$/fd/0" ]; do
		[ -L "$state/stdin.end" ] && exec cat
		cat || exit
		sleep 0.2
	done
}
`

// storeInputScript takes the kind of the input, and reads a file.
const storeInputScript = `[ ! -L "$state/begun" ] || exec cat >/dev/null
rm -f "$state/stdin" "$state/stdin.pipe" || exit
[ "$1" = none ] || cat >"$state/stdin" || exit
[ "$1" != pipe ] || ln -s yes "$state/stdin.pipe"`

// fedScript prints whether a pipe has ended, and the size and digest of what has arrived.
const fedScript = `[ -L "$state/stdin.pipe" ] || exit 0
[ -L "$state/stdin.end" ] && ended=true || ended=false
size=$(stat -c %s "$state/stdin") && echo "$ended $size $(head -c "$size" "$state/stdin" | sha256sum)"`

// extendInputScript writes at the offset $1, so a piece that arrives twice does no harm. It then waits until the
// command has read up to there. If the command has ended, it says so.
const extendInputScript = `{ dd bs=1 seek="$1" count=0 conv=notrunc 2>/dev/null && cat; } 1<>"$state/stdin" || exit
until [ -L "$state/feeder" ]; do sleep 0.1; done
while read -r name pos <"/proc/$(readlink "$state/feeder")/fdinfo/0"; do
	[ "$pos" -lt "$1" ] || exit 0
	sleep 0.2
done 2>/dev/null
echo closed`

const endInputScript = `ln -sfn yes "$state/stdin.end"`

// Input is the standard input of a job. A regular file is stored in the first guest before the command starts. A pipe
// may never end, so it is passed on while the command runs. Nil is no input.
type Input struct {
	file *io.SectionReader // nil: it is a pipe

	pipe    io.Reader
	spool   *os.File // what has been read of it, for guests that go back to a checkpoint; it has no name
	size    int64    // of spool
	ended   bool
	ignored bool       // the user has been told that the command does not get it
	reading chan piece // gets the result of a read that has begun; nil: none has

	doubted   atomic.Bool  // see Doubt
	signalled atomic.Int64 // the time of Signalled, in nanoseconds since 1970
}

type piece struct {
	data []byte
	err  error
}

// InputOf returns the input that a command gets from a job's own. A terminal and other devices give none.
func InputOf(stdin io.Reader) (*Input, error) {
	f, isFile := stdin.(*os.File)
	if !isFile {
		return nil, nil
	}
	switch info, err := f.Stat(); {
	case err != nil: // it is closed
	case info.Mode()&(fs.ModeNamedPipe|fs.ModeSocket) != 0:
		return &Input{pipe: &sparingReader{pipe: f}}, nil
	case info.Mode().IsRegular():
		// The position stays, because a loop of the job's script may read the same file.
		at, err := f.Seek(0, io.SeekCurrent)
		if info.Size()-at > maxInput {
			return nil, errTooMuchInput()
		}
		return &Input{file: io.NewSectionReader(f, at, maxInput)}, err
	}
	return nil, nil
}

func errTooMuchInput() error {
	return fault.WithHint(fault.New(fault.Invalid, "the standard input has more than 1 GiB"),
		"give the command a file to read, and the job </dev/null")
}

// Doubt says that the job has got a signal, which may have ended the writer of its pipe. The command is then not told
// that its input has ended. Any goroutine may call it.
func (in *Input) Doubt() {
	if in != nil {
		in.doubted.Store(true)
	}
}

// Signalled is Doubt for a job that goes on. An end of the pipe that comes at the same time is then an error.
func (in *Input) Signalled() {
	if in != nil {
		in.signalled.Store(time.Now().UnixNano())
	}
}

// Digest identifies the content of an input that is a file. It is empty for others.
func (in *Input) Digest() (string, error) {
	if in == nil || in.file == nil {
		return "", nil
	}
	sum := sha256.New()
	_, err := io.Copy(sum, io.NewSectionReader(in.file, 0, maxInput))
	return fmt.Sprintf("%x", sum.Sum(nil)), err
}

// Taken returns how much of a pipe has been read.
func (in *Input) Taken() int64 {
	if in == nil {
		return 0
	}
	return in.size
}

// Close releases the copy of a pipe.
func (in *Input) Close() {
	if in != nil && in.spool != nil {
		_ = in.spool.Close() // it has no name
	}
}

// Await reads a pipe until so many bytes have been read, or it has ended.
func (in *Input) Await(ctx context.Context, size int64) error {
	for in != nil && in.pipe != nil && in.size < size && !in.ended {
		if in.reading == nil {
			in.reading = make(chan piece, 1)
			go func(result chan<- piece) { // a read cannot be interrupted, so it may end with the process
				data := make([]byte, inputPiece)
				n, err := in.pipe.Read(data)
				result <- piece{data: data[:n], err: err}
			}(in.reading)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case p := <-in.reading:
			in.reading = nil
			if err := in.add(p); err != nil {
				return err
			}
		}
	}
	return nil
}

func (in *Input) add(p piece) (err error) {
	// What cannot be read at all, such as a socket that listens, was not meant for the job.
	if in.ended = errors.Is(p.err, io.EOF) || p.err != nil && in.size == 0; in.ended {
		return nil
	}
	if in.size+int64(len(p.data)) > maxInput {
		return errTooMuchInput()
	}
	if err = p.err; err == nil && in.spool == nil {
		if in.spool, err = os.CreateTemp("", "fermata-stdin-"); err == nil {
			err = os.Remove(in.spool.Name())
		}
	}
	if err == nil {
		_, err = in.spool.WriteAt(p.data, in.size)
	}
	if err != nil {
		return fault.New(fault.Invalid, "read the standard input: %v", err)
	}
	in.size += int64(len(p.data))
	return nil
}

// gather waits for what follows an offset. It then takes what comes at once, because each piece costs a command.
func (in *Input) gather(ctx context.Context, offset int64) error {
	if err := in.Await(ctx, offset+1); err != nil {
		return err
	}
	soon, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	most := offset + inputPiece
	if offset < lookAhead {
		most = lookAhead
	}
	if err := in.Await(soon, most); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}

// beginsWith reports whether what has been read of a pipe begins with what a guest has.
func (in *Input) beginsWith(f fed) bool {
	sum := sha256.New()
	if f.size > 0 && f.size <= in.Taken() {
		_, _ = io.Copy(sum, io.NewSectionReader(in.spool, 0, f.size)) // then the digest differs
	}
	return fmt.Sprintf("%x", sum.Sum(nil)) == f.digest
}

// storeInput comes before the command starts.
func (r *run) storeInput(ctx context.Context, first Shell) error {
	kind, content := "pipe", io.Reader(strings.NewReader(""))
	if r.Stdin == nil {
		kind = "none"
	} else if r.Stdin.file != nil {
		kind, content = "file", io.NewSectionReader(r.Stdin.file, 0, maxInput)
	}
	_, err := send(ctx, first, content, storeInputScript, kind)
	return err
}

// send is like ask, for a script that stores input.
func send(ctx context.Context, first Shell, content io.Reader, body, argument string) (string, error) {
	var answer, complaints strings.Builder
	status, err := first.Run(ctx, shell.Line(prelude+body, argument), content, &answer, &complaints)
	if err == nil && status != 0 {
		err = fault.New(fault.Invalid, "store the standard input in the guest: status %d: %q", status, &complaints)
	}
	return answer.String(), err
}

// fed is what the first guest has of a pipe.
type fed struct {
	ended  bool
	size   int64
	digest string
}

// resumeInput skips what the guest has of a pipe, and reports whether it needs more.
func (r *run) resumeInput(ctx context.Context, first Shell) (offset int64, more bool, _ error) {
	answer, err := ask(ctx, first, "look at the standard input", "", fedScript)
	if err != nil {
		return 0, false, err
	} else if answer == "" {
		return 0, false, r.refuseNewPipe(ctx)
	}
	var f fed
	if _, err := fmt.Sscan(answer, &f.ended, &f.size, &f.digest); err != nil {
		return 0, false, fault.New(fault.Internal, "look at the standard input: %q: %v", answer, err)
	}
	if !f.ended {
		if err = r.Stdin.Await(ctx, f.size); err == nil && !r.Stdin.beginsWith(f) {
			err = fault.WithHint(fault.New(fault.Mismatch, "the command has got a part of another standard input"),
				"give the job the same pipe again; "+beginAnew)
		}
		return f.size, true, err
	}
	if !r.Requeued && !r.SamePipe {
		return 0, false, nil
	}
	// The signal that has ended the last attempt may have ended the writer of the pipe long before the checkpoint.
	if err = r.Stdin.Await(ctx, f.size+1); err == nil && r.Stdin.Taken() > f.size && r.Stdin.beginsWith(f) {
		err = fault.WithHint(fault.New(fault.Mismatch, "the standard input was cut short in an earlier attempt"), beginAnew)
	} else if err == nil && r.SamePipe && (r.Stdin.Taken() != f.size || !r.Stdin.beginsWith(f)) {
		err = fault.WithHint(fault.New(fault.Mismatch, "the saved command has got another standard input"),
			"give it the same pipe again, continue it with its --key and </dev/null, or begin anew with --fresh")
	}
	return 0, false, err
}

// refuseNewPipe is for a saved command that has no pipe. One that stays silent, as under ssh, only gets a warning.
func (r *run) refuseNewPipe(ctx context.Context) error {
	if !r.SamePipe || r.Stdin == nil || r.Stdin.ignored {
		return nil
	}
	soon, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	err := r.Stdin.Await(soon, 1)
	switch {
	case r.Stdin.Taken() > 0:
		return fault.WithHint(fault.New(fault.Mismatch, "the saved command has got no standard input"),
			"continue it with </dev/null, or begin anew with --fresh")
	case errors.Is(err, context.DeadlineExceeded):
		r.Stdin.ignored = true
		r.Notice("the saved command has no standard input, so it does not get this one; with --fresh, it begins anew")
		return nil
	}
	return err
}

// feed passes a pipe on from an offset, until it ends or the command has.
func (r *run) feed(ctx context.Context, first Shell, offset int64) error {
	in := r.Stdin
	extend := func(offset, n int64) (closed bool, _ error) {
		content := io.NewSectionReader(in.spool, offset, n)
		answer, err := send(ctx, first, content, extendInputScript, strconv.FormatInt(offset, 10))
		return answer != "", err
	}
	for in != nil && in.pipe != nil && (offset < in.size || !in.ended) {
		if offset == lookAhead { // only a command that reads gets more, which empties the pipe
			if closed, err := extend(offset, 0); err != nil || closed {
				return err
			}
		}
		silent := time.AfterFunc(silence, func() {
			r.Notice("the standard input has given nothing yet; if the command is not to wait for it, add </dev/null")
		})
		if offset > 0 {
			silent.Stop()
		}
		err := in.gather(ctx, offset)
		if silent.Stop(); err != nil {
			return err
		}
		if n := min(in.size-offset, inputPiece); n > 0 {
			if closed, err := extend(offset, n); err != nil || closed {
				return err
			}
			offset += n
		}
	}
	// If a signal to the whole job has ended the writer, this is not the end of the input.
	for waited := false; !waited || in != nil && in.doubted.Load(); waited = true {
		if err := wait.For(ctx, r.Poll); err != nil {
			return err
		}
	}
	if in != nil && time.Since(time.Unix(0, in.signalled.Load())) < r.Poll+2*time.Second {
		return fault.WithHint(fault.New(fault.Invalid, "the standard input has ended with a signal, which may have killed "+
			"its writer"), "signal only the batch script, as with sbatch --signal=B:USR1, or give the command a file")
	}
	_, err := ask(ctx, first, "end the standard input", "", endInputScript)
	return err
}

// showAndFeed shows the output until the command has ended, and passes a pipe on meanwhile.
func (r *run) showAndFeed(ctx context.Context, first Shell) error {
	offset, more, err := r.resumeInput(ctx, first)
	if err != nil {
		return err
	} else if !more {
		return r.showOutput(ctx, first)
	}
	both, stop := context.WithCancel(ctx)
	failure := make(chan error, 1)
	go func() {
		err := r.feed(both, first, offset)
		if both.Err() != nil {
			err = nil
		} else if err != nil {
			stop()
		}
		failure <- err
	}()
	err = r.showOutput(both, first)
	stop()
	if failed := <-failure; failed != nil {
		return failed
	}
	return err
}
