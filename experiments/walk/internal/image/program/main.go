// Command program is the entry point of the walk's container. It works a little at each tick, and answers the requests
// of package guest at its console. Its arguments are the devices of the guest's own disks.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/image/content"
)

const tickEvery = 100 * time.Millisecond

// program is all that the guest knows.
type program struct {
	*witness
	stamp  guest.Stamp
	writes bool // at each tick

	code    *code
	pages   *pages
	disks   []*disk
	fixed   *fixed
	overlay *overlay
	chain   *chain

	request [4]uint32 // as far as it has arrived
	field   int
}

func main() {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, unix.SIGUSR1)
	go func() {
		<-stop
		_ = os.WriteFile(content.Stopped, nil, 0o644) // the walk misses it
		os.Exit(0)
	}()
	p, err := start(os.Args[1:])
	if err == nil {
		err = p.run()
	}
	fmt.Println(err)
	os.Exit(1)
}

func start(devices []string) (*program, error) {
	edition, err := strconv.Atoi(os.Getenv(content.EditionVariable))
	if err != nil {
		return nil, err
	}
	w := &witness{}
	w.stir()
	p := &program{witness: w, fixed: newFixed(w, edition)}
	var errs [4]error
	p.code, errs[0] = newCode(w)
	p.pages, errs[1] = newPages(w)
	p.chain, errs[2] = newChain(w)
	p.overlay, errs[3] = newOverlay(w)
	if err := errors.Join(errs[:]...); err != nil {
		return nil, err
	}
	for i, device := range devices {
		d, err := openDisk(w, i, device)
		if err != nil {
			return nil, err
		}
		p.disks = append(p.disks, d)
	}
	return p, errors.Join(rawConsole(), os.WriteFile(content.Ready, nil, 0o644))
}

// rawConsole also drops what was typed during the boot.
func rawConsole() error {
	t, err := unix.IoctlGetTermios(unix.Stdin, unix.TCGETS)
	if err != nil {
		return err
	}
	t.Iflag, t.Oflag, t.Lflag, t.Cc[unix.VMIN], t.Cc[unix.VTIME] = 0, 0, 0, 1, 0
	return unix.IoctlSetTermios(unix.Stdin, unix.TCSETSF, t)
}

func (p *program) run() error {
	fmt.Print("\nbooted\n")
	console, typed := []unix.PollFd{{Fd: int32(unix.Stdin), Events: unix.POLLIN}}, make([]byte, 256)
	for next := time.Now(); ; {
		if !time.Now().Before(next) {
			p.tick()
			next = time.Now().Add(tickEvery)
		}
		n, err := unix.Poll(console, int(max(time.Until(next).Milliseconds(), 0))+1)
		if n > 0 {
			n, err = unix.Read(unix.Stdin, typed)
		}
		if err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
		for _, c := range typed[:max(n, 0)] {
			if err := p.take(c); err != nil {
				return err
			}
		}
	}
}

func (p *program) tick() {
	p.stir()
	p.code.check()
	p.pages.tick()
	p.chain.receive(p.stamp)
	p.chain.send(p.stamp)
	if p.writes && p.below(2) == 0 {
		p.write()
	}
}

// write changes the overlay or a disk.
func (p *program) write() {
	if i := p.below(len(p.disks) + 1); i < len(p.disks) {
		p.disks[i].change()
	} else {
		p.overlay.change()
	}
}

// take reads a character. A checkpoint may contain half a request, so a request ends with the sum of its fields.
func (p *program) take(c byte) (err error) {
	switch r := &p.request; {
	case c >= '0' && c <= '9':
		r[p.field%4] = r[p.field%4]*10 + uint32(c-'0')
	case c == ' ':
		p.field++
	default:
		if c == '.' && p.field == 3 && r[0]+r[1]+r[2] == r[3] {
			err = p.answer(r[0], guest.Stamp(r[1]), guest.Work(r[2]))
		}
		p.request, p.field = [4]uint32{}, 0
	}
	return err
}

func (p *program) answer(id uint32, stamp guest.Stamp, work guest.Work) error {
	before := p.stamp
	p.code.check()
	p.chain.receive(p.stamp)
	if stamp != 0 {
		p.stamp, p.writes = stamp, work&guest.WriteDisks != 0
		p.code.change()
		p.chain.send(p.stamp)
	}
	if work&guest.Check != 0 {
		p.checkAll()
	}
	if work&guest.Scribble != 0 {
		p.scribble()
	}
	c := p.chain
	fmt.Printf("\n%d %d %d %d %d %s .\n", id, before, c.heard, c.gap[0], c.gap[1], p.testimony())
	if work&guest.Crash == 0 {
		return nil
	}
	for errors.Is(unix.IoctlSetInt(unix.Stdout, unix.TCSBRK, 1), unix.EINTR) { // tcdrain
		continue
	}
	return unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART)
}

// checkAll reads files twice: from memory, where a checkpoint may have had only references, and then from the disks.
func (p *program) checkAll() {
	p.pages.checkAll()
	for _, d := range p.disks {
		d.checkAll()
	}
	p.fixed.checkAll()
	p.overlay.checkAll()
	p.dropCaches()
	p.fixed.checkAll()
	p.overlay.checkAll()
}

// scribble also changes which parts of the image are in memory.
func (p *program) scribble() {
	p.pages.scribble()
	if p.below(4) == 0 {
		p.dropCaches()
	}
	p.fixed.check(p.below(content.FixedFiles))
	p.overlay.change()
	for n := p.below(4); n > 0 && p.writes; n-- {
		p.write()
	}
}

func (p *program) dropCaches() {
	p.failed("cache", 0, os.WriteFile("/proc/sys/vm/drop_caches", []byte("3"), 0))
}
