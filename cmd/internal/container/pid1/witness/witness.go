// Package witness is the part of a container's init that serves a harness written for Antithesis. It takes the
// assertions of the SDKs, and runs test commands for a campaign.
//
// Each record goes two ways. It stays in memory, and so in checkpoints, where a campaign asks for it. And it is on the
// console, which outlasts a power cut, before its writer continues.
package witness

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/pid1/testimony"
)

// maxRecords bounds the init's memory, if a program makes up a message for each assertion.
const maxRecords = 50_000

// Config is what a Witness needs of the init.
type Config struct {
	Table   *process.Table
	As      process.Identity // of test commands
	Console string           // the path of the serial port
}

// Witness works until its guest ends. A nil one does nothing.
type Witness struct {
	Config
	boot    uint32
	changed chan struct{} // has room for one

	sending sync.Mutex                // is held until a record has left, so that nobody takes it for sent too early
	console *os.File                  // guarded by sending
	sent    map[testimony.Record]bool // by kind and name; guarded by sending

	mu      sync.Mutex
	records []testimony.Record                    // guarded by mu
	runs    map[testimony.Command]testimony.Tally // guarded by mu
	running map[*run]bool                         // guarded by mu
	groups  map[bool]*group                       // by whether it is for drivers; guarded by mu
	down    bool                                  // guarded by mu
}

// Start serves testimony.File and talks. The kernel must have FUSE.
func Start(c Config) (w *Witness, err error) {
	w = &Witness{
		Config: c, boot: rand.Uint32(), changed: make(chan struct{}, 1), groups: map[bool]*group{},
		sent: map[testimony.Record]bool{}, runs: map[testimony.Command]testimony.Tally{}, running: map[*run]bool{},
	}
	if w.console, err = openConsole(c.Console); err == nil {
		err = errors.Join(serveFile(w.note), w.listen())
	}
	if err != nil {
		return nil, fmt.Errorf("prepare for the SDKs of Antithesis: %w", err)
	}
	return w, nil
}

// note returns when a record, or an earlier one of its kind and name, has left the guest.
func (w *Witness) note(r testimony.Record) {
	w.sending.Lock()
	defer w.sending.Unlock()
	if len(w.sent) >= maxRecords {
		r = testimony.Record{Kind: testimony.Doubt, Reason: fmt.Sprintf("it has more than %d assertions", maxRecords)}
	}
	key, at := testimony.Record{Kind: r.Kind, Name: r.Name}, testimony.Place{Boot: w.boot, Index: len(w.sent)}
	if w.sent[key] {
		return
	}
	w.sent[key] = true
	w.change(func() { w.records = append(w.records, r) })
	w.send(testimony.Frames(at, r))
}

// change calls do under the lock, and then has the talk send a status.
func (w *Witness) change(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
	select {
	case w.changed <- struct{}{}:
	default:
	}
}
