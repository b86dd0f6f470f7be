package uffd

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
	"fermata/vmm/inject"
)

var bg = context.Background()

func TestFD_AWriteWaitsForUnprotect(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	for _, verb := range []string{"w", "k"} { // a write by the process, and one by the kernel
		w := startWriter(t)
		if _, err := w.file.WriteAt([]byte{7}, 3*pageSize); err != nil {
			t.Fatal(err)
		}
		u, s := w.protected()
		var last Fault
		expect := func(page int) {
			f := s.next(t)
			for f.Addr == last.Addr { // a signal makes a waiting thread fault again
				f = s.next(t)
			}
			if last = f; f.Addr != w.at(page).Addr {
				t.Fatalf("fault at %#x, want %#x", f.Addr, w.at(page).Addr)
			}
		}
		for _, page := range []int{3, 100} { // an existing page and a hole
			before := w.holds(page)
			w.write(verb, page, 42)
			expect(page)
			if got := w.holds(page); got != before {
				t.Fatalf("page %d holds %d while its writer waits, want %d", page, got, before)
			}
			if err := u.Unprotect(w.at(page)); err != nil {
				t.Fatal(err)
			}
			w.line()
			if got := w.holds(page); got != 42 {
				t.Errorf("page %d holds %d after the write, want 42", page, got)
			}
		}
		// Unprotect lasts until the next Protect.
		w.write(verb, 3, 43)
		w.line()
		if err := u.Protect(w.at(3)); err != nil {
			t.Fatal(err)
		}
		w.write(verb, 3, 44)
		expect(3)
		if got := w.holds(3); got != 43 {
			t.Errorf("page 3 holds %d while its writer waits, want 43", got)
		}
		if err := u.Unprotect(Range{w.addr, fileBytes}); err != nil {
			t.Fatal(err)
		}
		w.line()
		// Faults arrive in order, so a further one of the writes above would come before this one.
		if err := u.Protect(w.at(5)); err != nil {
			t.Fatal(err)
		}
		w.write(verb, 5, 45)
		expect(5)
		if err := u.Unprotect(w.at(5)); err != nil {
			t.Fatal(err)
		}
		w.line()
	}
}

func TestFD_CloseLetsEverybodyGoOn(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t)
	u, s := w.protected()
	for page := range 20 {
		w.write("w", page, 1)
	}
	s.next(t)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for {
				if err := u.Protect(w.at(500)); err != nil {
					if !errors.Is(err, ErrClosed) {
						t.Error(err)
					}
					return
				}
			}
		})
	}
	if err := errors.Join(u.Close(), u.Close()); err != nil {
		t.Fatal(err)
	}
	wg.Wait()
	for range 20 {
		w.line()
	}
	if err := <-s.end; err != nil {
		t.Errorf("Serve ended with %v, want no error after Close", err)
	}
	u.Stop()
	if err := u.Unprotect(w.at(0)); !errors.Is(err, ErrClosed) {
		t.Errorf("Unprotect after Close: %v, want ErrClosed", err)
	}
}

func TestFD_UnregisterLetsEverybodyGoOn(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t)
	u, s := w.protected()
	w.write("w", 5, 1)
	s.next(t)
	if err := u.Unregister(Range{w.addr, fileBytes}); err != nil {
		t.Fatal(err)
	}
	w.line()
	if err := u.Protect(w.at(5)); !errors.Is(err, ErrRevoked) {
		t.Errorf("Protect of a range that is not registered: %v, want ErrRevoked", err)
	}
}

func TestFD_EndsWithTheProcess(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t)
	u, s := w.protected()
	w.write("w", 5, 1)
	s.next(t)
	if err := w.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-s.end:
		if !errors.Is(err, ErrGone) {
			t.Errorf("Serve ended with %v, want ErrGone", err)
		}
	case <-time.After(10 * time.Second):
		t.Fatal("Serve did not return after the process had ended")
	}
	_ = w.cmd.Wait()
	if err := u.Protect(w.at(5)); !errors.Is(err, ErrGone) {
		t.Errorf("Protect of a process that ended: %v, want ErrGone", err)
	}
	if _, err := Take(bg, Process{PID: w.cmd.Process.Pid}); !errors.Is(err, ErrGone) {
		t.Errorf("Take from a process that ended: %v, want ErrGone", err)
	}
}

// TestTake_ADeadHolderHangsNobody kills the process that holds the userfaultfd while a
// write waits. The write must then complete, or a crash of the agent could hang guests.
func TestTake_ADeadHolderHangsNobody(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t)
	said := make(chan string, 1)
	holder, _ := startChild(t, "pid:"+strconv.Itoa(w.cmd.Process.Pid)+","+w.path, said)
	select {
	case <-said:
	case <-time.After(10 * time.Second):
		t.Fatal("the holder did not protect the memory in time")
	}
	w.write("w", 5, 1)
	select {
	case s := <-w.out:
		t.Fatalf("the write to a protected page completed: %s", s)
	case <-time.After(50 * time.Millisecond):
	}
	if err := holder.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	w.line()
}

// TestTakeByDevice_ClosesItsFileOnError checks that no userfaultfd stays open if the process cannot
// close the device that it was lent.
func TestTakeByDevice_ClosesItsFileOnError(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD, mustrun.Root) // only root may open /dev/userfaultfd
	pid := startWriter(t).cmd.Process.Pid
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(process)
	broken := errors.New("broken")
	lend := func(ctx context.Context, f *os.File) (number int, done func() error, err error) {
		err = inject.With(ctx, pid, func(th *inject.Thread) error {
			us, err := th.Syscall(unix.SYS_PIDFD_OPEN, uintptr(os.Getpid()), 0)
			if err != nil {
				return err
			}
			theirs, err := th.Syscall(unix.SYS_PIDFD_GETFD, us, f.Fd(), 0)
			number = int(theirs)
			return err
		})
		return number, func() error { return broken }, err
	}
	if file, err := takeByDevice(t.Context(), Process{PID: pid, Lend: lend}, process, false); file != -1 || !errors.Is(err, broken) {
		t.Errorf("took descriptor %d, %v; want none and the error of done", file, err)
	}
	links, err := filepath.Glob("/proc/self/fd/*")
	if err != nil {
		t.Fatal(err)
	}
	for _, link := range links {
		if target, _ := os.Readlink(link); target == "anon_inode:[userfaultfd]" {
			t.Errorf("%s is still open", link)
		}
	}
}

func TestRevoke_OfAnotherFile(t *testing.T) {
	f, err := os.Open("/dev/null")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	err = Revoke(os.Getpid(), int(f.Fd()), nil)
	if err == nil || !strings.HasSuffix(err.Error(), "is /dev/null") {
		t.Errorf("revoke a descriptor of /dev/null: %v, want an error that names the file", err)
	}
}

func TestMappings(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t)
	fi, err := w.file.Stat()
	if err != nil {
		t.Fatal(err)
	}
	got, err := Mappings(w.cmd.Process.Pid, fi)
	if err != nil {
		t.Fatal(err)
	}
	st := fi.Sys().(*syscall.Stat_t)
	want := Mapping{
		Range: Range{w.addr, fileBytes}, Readable: true, Writable: true, Shared: true,
		Device: st.Dev, Inode: st.Ino, PageBytes: pageSize, Name: w.file.Name(),
	}
	if len(got) != 1 || got[0] != want {
		t.Errorf("mappings are %+v, want %+v", got, want)
	}
	if got, err := Mappings(os.Getpid(), fi); err != nil || len(got) != 0 {
		t.Errorf("mappings of the file in this process: %+v, %v, want none", got, err)
	}
}

func TestProbe(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	if err := Probe(); err != nil {
		t.Error(err)
	}
}

// BenchmarkFault measures the handling of one write: we send the command, the process
// writes and waits, we unprotect the page, and the process answers.
func BenchmarkFault(b *testing.B) {
	w := startWriter(b)
	u, s := w.protected()
	for b.Loop() {
		w.write("w", 1, 1)
		s.next(b)
		if err := u.Unprotect(w.at(1)); err != nil {
			b.Fatal(err)
		}
		w.line()
		if err := u.Protect(w.at(1)); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkProtect protects 1 GiB of untouched memory.
func BenchmarkProtect(b *testing.B) {
	const size = 1 << 30
	mem, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANONYMOUS)
	if err != nil {
		b.Fatal(err)
	}
	defer unix.Munmap(mem)
	u, err := New()
	if err != nil {
		b.Fatal(err)
	}
	defer u.Close()
	r := Range{addressOf(mem), size}
	if err := u.Register(r); err != nil {
		b.Fatal(err)
	}
	b.SetBytes(size)
	for b.Loop() {
		if err := errors.Join(u.Protect(r), u.Unprotect(r)); err != nil {
			b.Fatal(err)
		}
	}
}
