// Package oracle tests live capture with real guests: each captured image must equal the
// guest's memory at the cut, byte for byte.
package oracle

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/guests"
	"fermata/imageio/repository"
	"fermata/internal/machinetest"
	"fermata/nodeagent/capture"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/qemu"
	"fermata/vmm/uffd"
	"fermata/vmm/vmmtest"
)

const (
	guestBudget = 2 * time.Minute
	mib         = 1 << 20
	pageBytes   = 4096
	patience    = 20 * time.Second // limit for a cut; storing takes much less here
)

var cuts = flag.Int("cuts", 8, "how many cuts the test takes of each guest; at least 8, and 100 for the full proof")

// subject is a guest that checks its own memory.
type subject struct {
	*qemu.Machine
	t      testing.TB
	config qemu.Config
	check  func(*subject, int)
	ended  sync.Once

	flood func() // stops the network traffic; nil if there is none
}

// bootLinux boots a Linux guest that rewrites its memory, and its disk if it has one. It returns
// when the guest has begun.
func bootLinux(t testing.TB, c qemu.Config, w guests.Writer) *subject {
	t.Helper()
	mustrun.Need(t, mustrun.QEMU, mustrun.GuestImage, mustrun.UFFD)
	dir := mustrun.GuestDir(t)
	cluster := guests.Cluster{Count: 1, Work: guests.RunDirty, Writer: w, Tick: 100 * time.Millisecond}
	if err := cluster.Validate(); err != nil {
		t.Fatal(err)
	}
	c.Name, c.Accel, c.Machine, c.CPU = "oracle", qemu.TCG, "pc-q35-7.2", "qemu64"
	c.Kernel, c.Initrd, c.Cmdline = filepath.Join(dir, "vmlinuz"), filepath.Join(dir, "initrd.img"), cluster.Cmdline(1)
	g := launch(t, c, (*subject).awaitWriter)
	if err := g.Continue(t.Context()); err != nil {
		t.Fatal(err)
	}
	g.await(1)
	return g
}

// bootProgram boots the small program of the driver's contract suite. It needs no operating
// system, so it also runs where KVM itself is emulated.
func bootProgram(t testing.TB, accel qemu.Accel) *subject {
	t.Helper()
	kernel := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(kernel, vmmtest.Program(), 0o600); err != nil {
		t.Fatal(err)
	}
	g := launch(t, qemu.Config{
		Name: "oracle", Accel: accel, Machine: "pc-q35-7.2", CPU: "qemu64", MemoryBytes: vmmtest.ProgramMemory, VCPUs: 1, Kernel: kernel,
	}, (*subject).awaitSteps)
	if err := g.Continue(t.Context()); err != nil {
		t.Fatal(err)
	}
	g.await(1)
	return g
}

// launch starts a machine. If c names no directory for its memory, this is on tmpfs.
func launch(t testing.TB, c qemu.Config, check func(*subject, int)) *subject {
	t.Helper()
	if c.MemoryDir == "" {
		memoryDir, err := os.MkdirTemp("/dev/shm", "fermata-capture-test-")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { os.RemoveAll(memoryDir) })
		c.MemoryDir = memoryDir
	}
	c.Dir = filepath.Join(t.TempDir(), "guest")
	m, err := qemu.Launch(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	g := &subject{Machine: m, t: t, config: c, check: check}
	t.Cleanup(g.end)
	return g
}

func (g *subject) end() {
	g.ended.Do(func() {
		if g.flood != nil {
			g.flood()
		}
		ctx, cancel := context.WithTimeout(context.Background(), guestBudget)
		defer cancel()
		if err := errors.Join(g.Kill(ctx), g.Detach()); err != nil {
			g.t.Error(err)
		}
	})
}

// await waits until the guest has checked itself n more times. It fails the test if the guest
// found an error.
func (g *subject) await(n int) {
	g.t.Helper()
	g.check(g, n)
}

func (g *subject) console() []byte {
	g.t.Helper()
	b, err := os.ReadFile(g.ConsolePath())
	if err != nil {
		g.t.Fatal(err)
	}
	return b
}

// writer returns the newest report of the guest's memory writer, and the number of reports.
func (g *subject) writer() (last guests.Dirty, lines int) {
	g.t.Helper()
	for s := bufio.NewScanner(bytes.NewReader(g.console())); s.Scan(); {
		if line, ok := guests.Parse(s.Text()); ok {
			if d, ok := line.Body.(guests.Dirty); ok {
				last = d
				lines++
			}
		}
	}
	return last, lines
}

// awaitWriter waits for n more reports of a Linux guest's memory writer. None may mention a bad
// page or record.
func (g *subject) awaitWriter(n int) {
	g.t.Helper()
	_, from := g.writer()
	waittest.Until(g.t, guestBudget, fmt.Sprintf("%d reports of the memory writer", n), func() bool {
		last, lines := g.writer()
		if last.Bad+last.BadRecords != 0 {
			g.t.Fatalf("the guest found %d pages and %d disk records that differ from what it wrote last", last.Bad, last.BadRecords)
		}
		return lines >= from+n
	})
}

// awaitSteps waits for n hundred more steps of the contract suite's program, which prints one line
// for each step.
func (g *subject) awaitSteps(n int) {
	g.t.Helper()
	from := bytes.Count(g.console(), []byte("\n"))
	waittest.Until(g.t, guestBudget, fmt.Sprintf("%d steps of the program", 100*n), func() bool {
		text := string(g.console())
		if first, _, whole := strings.Cut(text, "\n"); whole {
			// The output of a restored guest begins in the middle of a line.
			if rest := strings.TrimPrefix(text, first+"\n"); len(rest) > 10 {
				number, err := strconv.ParseUint(strings.TrimPrefix(rest[:10], "C "), 16, 32)
				if err == nil {
					_, err = vmmtest.CheckConsole(rest, uint32(number))
				}
				if err != nil {
					g.t.Fatal(err)
				}
			}
		}
		return strings.Count(text, "\n") >= from+100*n
	})
}

// track starts to track the guest's writes.
func (g *subject) track(budget *capture.Budget) *capture.Tracker {
	g.t.Helper()
	if err := g.Trackable(g.t.Context()); err != nil {
		g.t.Fatal(err)
	}
	mem := g.Memory()[0]
	f, err := os.Open(mem.Path)
	if err != nil {
		g.t.Fatal(err)
	}
	tr, err := budget.Track(g.t.Context(), uffd.Process{PID: g.PID(), Threads: 2}, []capture.Block{{Name: mem.Name, File: f, Size: int64(mem.Size)}})
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() {
		if err := tr.Close(); err != nil {
			g.t.Error(err)
		}
	})
	return tr
}

// readMemory fills b with the content of the guest's memory.
func (g *subject) readMemory(b []byte) {
	g.t.Helper()
	f, err := os.Open(g.Memory()[0].Path)
	if err != nil {
		g.t.Fatal(err)
	}
	defer f.Close()
	if _, err := io.ReadFull(f, b); err != nil {
		g.t.Fatal(err)
	}
}

// setMemory writes b to the guest's memory file. It maps the file, because files on hugetlbfs do not
// support write(2).
func (g *subject) setMemory(b []byte) {
	g.t.Helper()
	f, err := os.OpenFile(g.Memory()[0].Path, os.O_RDWR, 0)
	if err != nil {
		g.t.Fatal(err)
	}
	defer f.Close()
	mapped, err := unix.Mmap(int(f.Fd()), 0, len(b), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		g.t.Fatal(err)
	}
	copy(mapped, b)
	if err := unix.Munmap(mapped); err != nil {
		g.t.Fatal(err)
	}
}

// bytesAt is a buffer into which an image is read.
type bytesAt []byte

func (b bytesAt) WriteAt(p []byte, off int64) (int, error) { return copy(b[off:], p), nil }

// store is a repository that is used for several rounds.
type store struct {
	t    testing.TB
	repo *repository.Repository
	dir  string
	base *repository.Image
	used int // number of rounds that have used the repository
}

// freshen creates a new repository after ten rounds, because the guest's incompressible pages fill
// it quickly.
func (s *store) freshen() {
	s.t.Helper()
	if s.repo != nil && s.used < 10 {
		return
	}
	s.remove()
	var err error
	if s.dir, err = os.MkdirTemp("/dev/shm", "fermata-capture-test-"); err != nil {
		s.t.Fatal(err)
	}
	s.repo, err = repository.Create(s.t.Context(), repository.Config{Dir: filepath.Join(s.dir, "repository"), Compression: "none"})
	if err != nil {
		s.t.Fatal(err)
	}
	s.base, s.used = nil, 0
}

func (s *store) remove() {
	if s.dir != "" {
		_ = os.RemoveAll(s.dir)
	}
	s.repo = nil
}

// put stores a cut. The returned function reads the image back, using only the packs of this cut.
func (s *store) put(c *capture.Snapshot, epoch int, audit bool) (image *repository.Image, readBack func(into bytesAt)) {
	s.t.Helper()
	ctx := s.t.Context()
	src, err := c.Source("ram0")
	if err != nil {
		s.t.Fatal(err)
	}
	w, err := s.repo.NewWriter(repository.WriterConfig{Cluster: "oracle", Epoch: uint64(epoch), Node: "n1"})
	if err != nil {
		s.t.Fatal(err)
	}
	image, err = w.PutImage(ctx, src, repository.PutOptions{Base: s.base, Audit: audit})
	if err != nil {
		s.t.Fatal(errors.Join(err, w.Abort()))
	}
	res, err := w.Finish(ctx)
	if err != nil {
		s.t.Fatal(err)
	}
	s.used++
	return image, func(into bytesAt) {
		s.t.Helper()
		r, err := s.repo.NewReader(ctx, res.Packs)
		if err != nil {
			s.t.Fatal(err)
		}
		clear(into) // pages of zeros are not written
		if err := r.ReadImage(ctx, image.Ref, into, repository.ReadOptions{}); err != nil {
			s.t.Fatal(err)
		}
	}
}

// differ fails the test if a page of got differs from want.
func differ(t testing.TB, got, want []byte) {
	t.Helper()
	for off := 0; off < len(want); off += pageBytes {
		if !bytes.Equal(got[off:off+pageBytes], want[off:off+pageBytes]) {
			t.Fatalf("page %d of the image differs from the guest's memory at the cut", off/pageBytes)
		}
	}
}

// TestLong_Oracle captures a guest at random times while it rewrites its memory as fast as it can. Each image is
// stored, read back, and compared with the memory that the guest had during its pause. The device state must not
// change during the capture. Some images are restored in a new machine, where the guest must find no page with old or
// new content. It takes about 2 minutes.
func TestLong_Oracle(t *testing.T) {
	t.Run("1 vCPU", func(t *testing.T) {
		g := bootLinux(t, qemu.Config{MemoryBytes: 160 * mib, VCPUs: 1}, guests.Writer{MiB: 48})
		oracle(t, g, *cuts, capture.NewBudget(256*mib))
	})
	// With this small budget, the guest's writes have to wait for the sweep.
	t.Run("2 vCPUs, disk and network", func(t *testing.T) {
		c := qemu.Config{MemoryBytes: 160 * mib, VCPUs: 2, Disks: []qemu.Disk{newDisk(t, make([]byte, 4*mib))}}
		nic, keep := newNIC(t)
		c.NICs = []qemu.NIC{nic}
		g := bootLinux(t, c, guests.Writer{MiB: 48, Threads: 2})
		g.flood = flood(t, keep, nic.MAC)
		oracle(t, g, *cuts, capture.NewBudget(8*mib))
	})
	t.Run("pages of 2 MiB", func(t *testing.T) {
		mustrun.Need(t, mustrun.HugePages, mustrun.GuestImage)
		dir := machinetest.HugePages(t, 2*160*mib) // enough for a second machine
		c := qemu.Config{MemoryBytes: 160 * mib, VCPUs: 2, MemoryDir: dir}
		g := bootLinux(t, c, guests.Writer{MiB: 48, Threads: 2})
		oracle(t, g, *cuts/2, capture.NewBudget(64*mib))
	})
	t.Run("KVM", func(t *testing.T) {
		mustrun.Need(t, mustrun.QEMU, mustrun.UFFD, mustrun.KVM)
		oracle(t, bootProgram(t, qemu.KVM), *cuts, capture.NewBudget(64*mib))
	})
}

// newDisk returns a disk with the content b.
func newDisk(t testing.TB, b []byte) qemu.Disk {
	t.Helper()
	d := qemu.Disk{Name: "data", Path: filepath.Join(t.TempDir(), "disk"), Format: qemu.Raw}
	if err := os.WriteFile(d.Path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	return d
}

// newNIC returns a network card, and the other end of its socket pair.
func newNIC(t testing.TB) (nic qemu.NIC, keep *os.File) {
	t.Helper()
	file, keep, err := vmmtest.SocketPair()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		file.Close()
		keep.Close()
	})
	return qemu.NIC{Name: "eth0", MAC: "52:54:00:00:00:01", File: file, Keep: keep}, keep
}

// flood sends frames to a guest all the time, which its card writes to its memory, and discards the
// frames that the guest sends. The returned function ends this.
func flood(t testing.TB, keep *os.File, mac string) (end func()) {
	t.Helper()
	to, err := net.ParseMAC(mac)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := keep.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	stop := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		frame := append(append([]byte(to), 0x52, 0x54, 0, 0, 0, 2, 0x88, 0xb5), make([]byte, 1400)...)
		in := make([]byte, 64<<10)
		tick := time.NewTicker(200 * time.Microsecond)
		defer tick.Stop()
		for n := uint64(0); ; n++ {
			select {
			case <-stop:
				return
			case <-tick.C:
			}
			binary.BigEndian.PutUint64(frame[14:], n)
			_ = raw.Control(func(fd uintptr) {
				_ = unix.Sendto(int(fd), frame, unix.MSG_DONTWAIT, nil) // fails while the guest is paused
				_, _, _ = unix.Recvfrom(int(fd), in, unix.MSG_DONTWAIT)
			})
		}
	})
	return sync.OnceFunc(func() {
		close(stop)
		wg.Wait()
	})
}

// oracle captures the guest g in the given number of rounds, as TestLong_Oracle describes.
func oracle(t *testing.T, g *subject, rounds int, budget *capture.Budget) {
	tr := g.track(budget)
	s := &store{t: t}
	t.Cleanup(s.remove)
	var total capture.Stats
	var worst time.Duration
	want, got := make([]byte, g.config.MemoryBytes), make([]byte, g.config.MemoryBytes)
	// A slow guest may need more rounds until one of its writes meets a capture.
	for round := 1; round <= rounds || total.WriteFaults == 0 && round <= 8*rounds; round++ {
		s.freshen()
		audit := round%8 == 3 // so that even the shortest run has one
		ctx := t.Context()
		if err := tr.Arm(ctx, s.base == nil || audit); err != nil {
			t.Fatal(err)
		}
		if err := tr.Rearm(ctx); err != nil {
			t.Fatal(err)
		}
		if err := g.Stop(ctx); err != nil {
			t.Fatal(err)
		}
		devices, err := g.SaveDevices(ctx)
		if err != nil {
			t.Fatal(err)
		}
		begun := time.Now()
		c, err := tr.Snapshot(patience, nil)
		if err != nil {
			t.Fatal(err)
		}
		worst = max(worst, time.Since(begun))
		g.readMemory(want)
		again, err := g.SaveDevices(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if sha256.Sum256(devices) != sha256.Sum256(again) {
			t.Fatalf("round %d: the device state has changed since the cut", round)
		}
		toRevive := round%(rounds/4) == 0
		var disks [][]byte
		for _, d := range g.config.Disks {
			if !toRevive {
				continue
			}
			b, err := os.ReadFile(d.Path)
			if err != nil {
				t.Fatal(err)
			}
			disks = append(disks, b)
		}
		if err := g.Continue(ctx); err != nil {
			t.Fatal(err)
		}
		image, readBack := s.put(c, round, audit)
		st := c.Stats()
		total.WriteFaults += st.WriteFaults
		total.LongestWait = max(total.LongestWait, st.LongestWait)
		total.PeakBytes = max(total.PeakBytes, st.PeakBytes)
		if err := c.Close(); err != nil {
			t.Fatal(err)
		}
		if round == 1 || rand.IntN(4) > 0 { // with a base, the next image is incremental
			c.Keep()
			s.base = image
		}
		// The capture is over. The guest would only take processors from the comparison.
		if err := g.Stop(ctx); err != nil {
			t.Fatal(err)
		}
		readBack(got)
		differ(t, got, want)
		if toRevive {
			revive(t, g, got, devices, disks)
		}
		if err := g.Continue(ctx); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Duration(rand.IntN(200)) * time.Millisecond) // so that cuts come at random times
	}
	g.await(2)
	if total.WriteFaults == 0 {
		t.Error("no write of the guest coincided with a capture, so the test proves nothing")
	}
	t.Logf("%d cuts, longest %s; %+v", rounds, worst, total)
}

// revive restores an image in a new machine and checks that the guest continues.
func revive(t *testing.T, g *subject, memory, devices []byte, disks [][]byte) {
	t.Helper()
	config := g.config
	config.Incoming = true
	config.Disks, config.NICs = nil, nil
	for _, b := range disks {
		config.Disks = append(config.Disks, newDisk(t, b))
	}
	for range g.config.NICs {
		nic, _ := newNIC(t)
		config.NICs = append(config.NICs, nic)
	}
	if config.MemoryDir != "" {
		var err error
		if config.MemoryDir, err = os.MkdirTemp(config.MemoryDir, "revived-"); err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(config.MemoryDir)
	}
	again := launch(t, config, g.check)
	defer again.end()
	again.setMemory(memory)
	if _, err := again.LoadDevices(t.Context(), devices); err != nil {
		t.Fatal(err)
	}
	if err := again.Continue(t.Context()); err != nil {
		t.Fatal(err)
	}
	again.await(2)
}
