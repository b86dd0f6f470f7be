package guest

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// machine is a guest in a plain QEMU, whose memory, disk and cable a test can reach. Its frames come back to it.
type machine struct {
	*testing.T
	dir  string
	drop atomic.Bool // the next frame
}

const qemuArguments = `-nodefaults -display none -machine q35,memory-backend=m -m 16 -smp 2 -kernel %s
	-object memory-backend-file,id=m,size=16M,mem-path=memory,share=on -serial unix:console,server=on,wait=off
	-drive if=virtio,format=raw,file=disk -netdev dgram,id=n,local.type=fd,local.str=3
	-device virtio-net-pci,netdev=n,romfile=,mac=%s`

func (m *machine) check(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func boot(t *testing.T, kernel string, shape Shape) *machine {
	m := &machine{T: t, dir: t.TempDir()}
	m.check(os.WriteFile(filepath.Join(m.dir, "disk"), make([]byte, 1<<20), 0o600))
	ends, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_DGRAM|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
	m.check(err)
	cable, card := os.NewFile(uintptr(ends[0]), "cable"), os.NewFile(uintptr(ends[1]), "card")
	defer card.Close()
	cmd := exec.CommandContext(t.Context(), "qemu-system-x86_64",
		append(strings.Fields(fmt.Sprintf(qemuArguments, kernel, MAC(0, 1, 1))), "-append", shape.CommandLine())...)
	cmd.Dir, cmd.ExtraFiles, cmd.Stderr = m.dir, []*os.File{card}, t.Output()
	m.check(cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Wait(), cable.Close() })
	go func() {
		frame := make([]byte, 1<<16)
		for n, err := cable.Read(frame); err == nil; n, err = cable.Read(frame) {
			if _, ours := StampOf(frame[:n]); !ours || frame[0] == 0xff || !m.drop.Swap(false) {
				_, _ = cable.Write(frame[:n]) // the guest would notice
			}
		}
	}()
	return m
}

// until repeats a request until its answer fits.
func (m *machine) until(stamp Stamp, work Work, fits func(Answer) bool) (a Answer) {
	m.Helper()
	waittest.Until(m.T, time.Minute, "the guest's answer", func() bool {
		var err error
		a, err = Ask(m.Context(), filepath.Join(m.dir, "console"), stamp, work, time.Minute)
		return err == nil && fits(a)
	})
	return a
}

func (m *machine) overwrite(file string, offset int) {
	f, err := os.OpenFile(filepath.Join(m.dir, file), os.O_WRONLY, 0)
	m.check(err)
	defer f.Close()
	_, err = f.WriteAt([]byte("harm"), int64(offset))
	m.check(err)
}

// outdateCode changes what the guest expects of its function. It then runs other code than its memory calls for.
func (m *machine) outdateCode() {
	memory, err := os.ReadFile(filepath.Join(m.dir, "memory"))
	m.check(err)
	for page := 1 << 20; page < 2<<20; page += 4096 {
		if memory[page] != 0xb8 || !bytes.HasPrefix(memory[page+5:], []byte("\xc3\x00\x00\x00")) {
			continue
		}
		for word := page - 4096; word <= page+4096; word += 4 {
			if bytes.HasPrefix(memory[word:], memory[page+1:page+5]) {
				m.overwrite("memory", word)
			}
		}
	}
}

func TestGuest_Notices(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.Tools)
	kernel := filepath.Join(t.TempDir(), "guest")
	if err := Build(t.Context(), kernel); err != nil {
		t.Fatal(err)
	}
	always := func(Answer) bool { return true }
	for name, c := range map[string]struct {
		harm    func(*machine)
		noticed func(Answer) bool
	}{
		"page": {func(m *machine) { m.overwrite("memory", 3000*4096+4092) },
			func(a Answer) bool { return a.Wrong == "page" && a.Where == 3000 }},
		"block": {func(m *machine) { m.overwrite("disk", 255*4096+8) },
			func(a Answer) bool { return a.Wrong == "block" && a.Where == 255 }},
		"code":  {(*machine).outdateCode, func(a Answer) bool { return a.Wrong == "code" }},
		"frame": {func(m *machine) { m.drop.Store(true) }, func(a Answer) bool { return a.Gap == [2]Stamp{7, 7} }},
		"boot":  {func(m *machine) { m.until(0, Crash, always) }, func(a Answer) bool { return a.Stamp == 0 }},
	} {
		t.Run(name, func(t *testing.T) {
			m := boot(t, kernel, Shape{Busy: true, CPUs: 2, MTU: 9000, Excluded: true})
			m.until(6, Scribble|WriteDisks, always)
			a := m.until(7, Check, func(a Answer) bool { return a.Heard == 7 && a.Stamp == 7 })
			if a.Wrong != "" || a.Gap[0] != 0 {
				t.Fatalf("a guest that nothing has harmed says %+v", a)
			}
			c.harm(m)
			m.until(0, Check, c.noticed)
		})
	}
}
