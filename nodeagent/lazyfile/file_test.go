package lazyfile

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"fermata/imageio/extent"
	"fermata/protocol/wait/waittest"
)

const testBytes = 100*BlockBytes + 512

var errDamaged = errors.New("damaged")

// origin is a Source in memory.
type origin struct {
	content    []byte
	fetched    atomic.Int64  // bytes
	damaged    atomic.Bool   // block 1 cannot be fetched
	background chan struct{} // the background waits until it is closed
}

func (o *origin) Fetch(_ context.Context, p []byte, off int64, _ bool) error {
	if o.damaged.Load() && off <= BlockBytes && off+int64(len(p)) > BlockBytes {
		return errDamaged
	}
	o.fetched.Add(int64(copy(p, o.content[off:])))
	return nil
}

func (o *origin) Pace(ctx context.Context, _ int64, work func()) {
	select {
	case <-o.background:
		work()
	case <-ctx.Done():
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// begin returns a file of which everything is missing.
func begin(t *testing.T) (path string, o *origin) {
	path, o = filepath.Join(t.TempDir(), "file"), &origin{content: make([]byte, testBytes), background: make(chan struct{})}
	rand.NewChaCha8([32]byte{}).Read(o.content)
	must(t, errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, testBytes), Begin(path, extent.Of(extent.Extent{Len: testBytes}))))
	return path, o
}

// run opens and runs a file. kill ends it without any clean-up, like the death of the process.
func run(t *testing.T, path string, o *origin) (f *File, kill func()) {
	f, err := Open(path, o)
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { f.Run(ctx) })
	kill = func() {
		f.Close()
		cancel()
		wg.Wait()
	}
	t.Cleanup(kill)
	return f, kill
}

func awaitComplete(t *testing.T, f *File) {
	waittest.Until(t, time.Minute, "the file to be complete", func() bool { return f.Status() == Status{State: Complete} })
}

// Writers share blocks with each other, and in the last incarnation with the background.
func TestFile_KeepsWritesAndFetchesOnce(t *testing.T) {
	path, o := begin(t)
	want := bytes.Clone(o.content)
	const incarnations, writers, slot = 4, 4, 5000
	for incarnation := range incarnations {
		f, kill := run(t, path, o)
		var wg sync.WaitGroup
		for w := range writers {
			wg.Go(func() {
				random := rand.New(rand.NewPCG(uint64(incarnation), 0))
				for range 8 {
					off := (random.Int64N(testBytes/slot/writers)*writers + int64(w)) * slot
					copy(want[off:], bytes.Repeat([]byte{byte(incarnation)}, slot/2))
					_, err := f.WriteAt(t.Context(), want[off:][:slot/2], off)
					got := make([]byte, slot)
					if err == nil {
						_, err = f.ReadAt(t.Context(), got, off)
					}
					if err != nil || !bytes.Equal(got, want[off:][:slot]) {
						t.Errorf("wrong bytes at %d (%v)", off, err)
					}
				}
			})
		}
		if incarnation == incarnations-1 {
			close(o.background)
			awaitComplete(t, f)
		}
		wg.Wait()
		kill()
	}
	if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the complete file has wrong bytes (%v)", err)
	}
	if got := o.fetched.Load(); got != testBytes {
		t.Errorf("fetched %d bytes, want %d", got, testBytes)
	}
}

func TestFile_DamageHoldsUpOnlyItsBlock(t *testing.T) {
	path, o := begin(t)
	o.damaged.Store(true)
	close(o.background)
	f, _ := run(t, path, o)
	got, read := make([]byte, 8), make(chan error, 1)
	go func() {
		_, err := f.ReadAt(t.Context(), got, BlockBytes)
		read <- err
	}()
	_, err := f.ReadAt(t.Context(), make([]byte, 8), 0)
	must(t, err)
	waittest.Until(t, time.Minute, "the other pieces", func() bool {
		s := f.Status()
		return s.MissingBytes < pieceBlocks*BlockBytes && errors.Is(s.Problem, errDamaged)
	})
	o.damaged.Store(false)
	if err := <-read; err != nil || !bytes.Equal(got, o.content[BlockBytes:][:8]) {
		t.Errorf("read %x (%v) after the repair", got, err)
	}
	awaitComplete(t, f)
}

func TestFile_RequestsToABrokenFileWait(t *testing.T) {
	path, o := begin(t)
	must(t, os.WriteFile(path+recordSuffix, []byte(magic+string(Broken)), 0o600))
	f, _ := run(t, path, o)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, read := f.ReadAt(ctx, make([]byte, 8), 0)
	_, write := f.WriteAt(ctx, make([]byte, 8), 0)
	for _, err := range []error{read, write, f.Flush(ctx)} {
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a request ended with %v, want it to wait", err)
		}
	}
	if problem := f.Status().Problem; !errors.Is(problem, ErrBroken) {
		t.Errorf("the status reports %v", problem)
	}
}

func TestFile_DiscardedBlocksAreNotFetched(t *testing.T) {
	path, o := begin(t)
	f, _ := run(t, path, o)
	must(t, f.Discard(t.Context(), extent.Extent{Off: 1, Len: 10 * BlockBytes}))
	close(o.background)
	awaitComplete(t, f)
	if got, want := o.fetched.Load(), int64(testBytes-9*BlockBytes); got != want {
		t.Errorf("fetched %d bytes, want %d", got, want)
	}
}

func TestStateOf_TrustsOnlyCompleteFilesAfterAReboot(t *testing.T) {
	path, _ := begin(t)
	const otherBoot = "00000000-0000-0000-0000-000000000000"
	for record, want := range map[string]State{
		magic + "f" + otherBoot: Broken, magic + "c" + otherBoot: Complete, "FMLAZY02c" + otherBoot: Broken, "": Broken,
	} {
		must(t, os.WriteFile(path+recordSuffix, []byte(record), 0o600))
		if got, err := StateOf(path); got != want || err != nil {
			t.Errorf("record %q: state %c (%v), want %c", record, got, err, want)
		}
	}
}
