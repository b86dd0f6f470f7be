package nodes

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/vmmtest"
)

// balloonGuest is a QEMU with a balloon and a halted processor. The test plays its operating system through
// QEMU's qtest protocol (system/qtest.c), and drives the balloon by the legacy interface of virtio.
type balloonGuest struct {
	t        *testing.T
	socket   string // QMP
	qtest    net.Conn
	answers  *bufio.Reader
	requests int
}

// Where the balloon's registers and its first queue are.
const (
	balloonPorts = 0xc000
	descriptors  = 0x100000
	available    = descriptors + 128*16
	used         = descriptors + 0x1000
	pageList     = descriptors + 0x2000
)

func startBalloonGuest(t *testing.T, backend string) *balloonGuest {
	t.Helper()
	dir := t.TempDir()
	g := &balloonGuest{t: t, socket: filepath.Join(dir, "qmp")}
	qtest := filepath.Join(dir, "qtest")
	cmd := exec.Command("qemu-system-x86_64", "-nodefaults", "-display", "none", "-accel", "tcg",
		"-machine", "pc,memory-backend=ram0", "-object", backend+",id=ram0,size=16M", "-m", "16",
		"-bios", vmmtest.IdleBIOS(t), "-device", "virtio-balloon-pci,addr=4",
		"-qmp", "unix:"+g.socket+",server=on,wait=off",
		"-qtest", "unix:"+qtest+",server=on,wait=off", "-qtest-log", "none")
	cmd.Stderr = os.Stderr
	need(t, cmd.Start())
	t.Cleanup(func() {
		need(t, cmd.Process.Kill())
		_ = cmd.Wait() // reports the signal
	})
	waittest.Until(t, stepBudget, "QEMU to listen", func() bool {
		var err error
		g.qtest, err = net.Dial("unix", qtest)
		return err == nil
	})
	t.Cleanup(func() { need(t, g.qtest.Close()) })
	g.answers = bufio.NewReader(g.qtest)
	const config = 0x80000000 | 4<<11
	g.do("outl 0xcf8 %#x", config+0x10) // the first base address register
	g.do("outl 0xcfc %#x", balloonPorts)
	g.do("outl 0xcf8 %#x", config+4) // the command register: ports and DMA
	g.do("outw 0xcfc 5")
	g.do("outl %#x %#x", balloonPorts+8, descriptors>>12) // the address of queue 0
	g.do("outb %#x 7", balloonPorts+18)                   // the driver is ready
	g.do("writeq %#x %#x", descriptors, pageList)
	g.do("writel %#x 4", descriptors+8)
	return g
}

// do sends a command and returns its result.
func (g *balloonGuest) do(format string, args ...int) string {
	g.t.Helper()
	var values []any
	for _, a := range args {
		values = append(values, a)
	}
	_, err := fmt.Fprintf(g.qtest, format+"\n", values...)
	need(g.t, err)
	answer, err := g.answers.ReadString('\n')
	need(g.t, err)
	result, ok := strings.CutPrefix(answer, "OK")
	if !ok {
		g.t.Fatalf("%s: %s", format, answer)
	}
	return strings.TrimSpace(result)
}

func (g *balloonGuest) fill(addr, size, value int) { g.do("memset %#x %#x %#x", addr, size, value) }

// inflate gives a page to the balloon. The guest may use the page again without telling QEMU.
func (g *balloonGuest) inflate(addr int) {
	g.t.Helper()
	g.requests++
	g.do("writel %#x %#x", pageList, addr>>12)
	g.do("writew %#x %d", available+2, g.requests) // all entries of the ring name descriptor 0
	g.do("outw %#x 0", balloonPorts+16)
	waittest.Until(g.t, stepBudget, "QEMU to take the page", func() bool {
		return g.do("readw %#x", used+2) == fmt.Sprintf("0x%016x", g.requests)
	})
}

func TestBalloon_NeverSpoilsACheckpoint(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	const page, reused, givenAway, late = 4096, 4 << 20, 7 << 20, 11 << 20
	for name, backend := range map[string]string{
		"anonymous": "memory-backend-ram,merge=off",
		"shared":    "memory-backend-memfd,share=on",
	} {
		t.Run(name, func(t *testing.T) {
			n := newRig(t, "n1").single("n1")
			g := startBalloonGuest(t, backend)
			n.create(&api.GuestSpec{Name: "g1", Adopt: g.socket}, nil)
			want := func(image *api.NodeImage, values map[int]byte) {
				t.Helper()
				memory := n.memoryOf(image)
				for addr, value := range values {
					if !bytes.Equal(memory[addr:][:page], bytes.Repeat([]byte{value}, page)) {
						t.Errorf("the checkpoint has %d at %#x, want %d", memory[addr], addr, value)
					}
				}
			}
			g.fill(reused, 8<<20, 1)
			n.checkpoint(live())

			g.inflate(reused)
			g.inflate(givenAway)
			g.fill(reused, page, 2)
			want(n.checkpoint(live()), map[int]byte{reused: 2, givenAway: 0, late: 1})

			g.fill(late, page, 3)
			n.cut(live())
			g.inflate(late) // before the page is stored
			if _, err := n.persist(); fault.ClassOf(err) != fault.Aborted || !strings.Contains(err.Error(), "balloon") {
				t.Errorf("persist: %v, want it aborted because of the balloon", err)
			}
			n.finish(false)
			g.fill(late, page, 4)
			want(n.checkpoint(live()), map[int]byte{reused: 2, givenAway: 0, late: 4})
		})
	}
}
