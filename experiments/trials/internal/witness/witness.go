// Package witness measures from inside a guest what faults do to it: to its frames, disks, clocks and memory. It judges
// nothing. A test calls the methods of Witness with net/rpc, through the gateway, which faults on the wire spare.
package witness

import (
	"errors"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Port is the TCP port on which a Witness is served.
const Port = 7000

// None is the argument or result of a call that has none.
type None struct{}

// Witness is the state of one boot. Its methods may be called concurrently.
type Witness struct {
	booted time.Time
	boot   string
	card   *card
	disks  []int // descriptors
	page   page

	mu        sync.Mutex
	gap, step time.Duration // as in State; guarded by mu
	requests  int           // as in State; guarded by mu
}

// New opens the guest's card, which has this address, and its disks.
func New(address net.IP) (*Witness, error) {
	boot, bootErr := os.ReadFile("/proc/sys/kernel/random/boot_id")
	c, cardErr := openCard(address)
	disks, disksErr := openDisks()
	p, pageErr := newPage()
	w := &Witness{booted: time.Now(), boot: strings.TrimSpace(string(boot)), card: c, disks: disks, page: p}
	return w, errors.Join(bootErr, cardErr, disksErr, pageErr)
}

// State is what a guest knows of itself.
type State struct {
	Boot    string // the kernel's ID of this boot
	Address Address

	Uptime time.Duration // by the monotonic clock
	Offset time.Duration // by which the wall clock has been stepped
	RTC    time.Time     // the hardware's real-time clock, in whole seconds
	Gap    time.Duration // the longest time without running, since Forget
	Step   time.Duration // the largest Offset of either sign, since Forget

	Page     uint64 // physical address of a page of PageBytes that nothing writes to
	Flipped  []Bit  // in that page
	Requests int    // that the disks have answered
}

// clocks returns State.Uptime and State.Offset.
func (w *Witness) clocks() (uptime, offset time.Duration) {
	for {
		// The guest may be stopped between the two clocks of one reading.
		before, now, after := time.Now(), time.Now(), time.Now()
		if after.Sub(before) < 10*time.Millisecond {
			uptime = now.Sub(w.booted)
			return uptime, now.Round(0).Sub(w.booted.Round(0)) - uptime
		}
	}
}

// Watch reads the clocks for ever.
func (w *Witness) Watch() {
	last, _ := w.clocks()
	for range time.Tick(50 * time.Millisecond) {
		uptime, offset := w.clocks()
		w.mu.Lock()
		if w.gap = max(w.gap, uptime-last); offset.Abs() > w.step.Abs() {
			w.step = offset
		}
		w.mu.Unlock()
		last = uptime
	}
}

// Forget resets State.Gap and State.Step.
func (w *Witness) Forget(None, *None) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.gap, w.step = 0, 0
	return nil
}

// Look returns the present state.
func (w *Witness) Look(_ None, s *State) error {
	text, readErr := os.ReadFile("/sys/class/rtc/rtc0/since_epoch")
	seconds, parseErr := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
	*s = State{
		Boot: w.boot, Address: w.card.address, RTC: time.Unix(seconds, 0), Page: w.page.address, Flipped: w.page.flipped(),
	}
	s.Uptime, s.Offset = w.clocks()
	w.mu.Lock()
	defer w.mu.Unlock()
	s.Gap, s.Step, s.Requests = w.gap, w.step, w.requests
	return errors.Join(readErr, parseErr)
}

// Spin keeps the processor busy for a time, and returns the share of it in which the guest has run.
func (*Witness) Spin(length time.Duration, share *float64) error {
	const interruption = 2 * time.Millisecond
	var ran, last time.Duration
	for begun := time.Now(); last < length; {
		now := time.Since(begun)
		if now-last < interruption {
			ran += now - last
		}
		last = now
	}
	*share = ran.Seconds() / last.Seconds()
	return nil
}
