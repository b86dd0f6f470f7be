package outage

import (
	"encoding/json"
	"sync"
	"time"

	"fermata/vmm/qmp"
)

// lead is how long before the stop of a guest QEMU may have reported the error that has caused it. It sends at most
// one such event a second for each node (monitor_qapi_event_conf in monitor/monitor.c).
const lead = 2 * time.Second

// Witness learns from QEMU's events which node has stopped a guest, and with which error. No query tells that.
//
// Concurrency: safe for use by several goroutines.
type Witness struct {
	mu      sync.Mutex
	stopped time.Time          // guarded by mu; of the latest stop, zero if none was seen
	failed  map[string]failure // guarded by mu; the latest of each node
}

type failure struct {
	at    time.Time
	cause string
}

// Note takes an event of QEMU.
func (w *Witness) Note(e qmp.Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch e.Name {
	case "STOP":
		w.stopped = e.At
	case "QUORUM_REPORT_BAD", "BLOCK_IO_ERROR":
		var data struct {
			Node          string `json:"node-name"`
			Error, Reason string // each event has one of them
		}
		if json.Unmarshal(e.Data, &data) != nil {
			return
		}
		if w.failed == nil {
			w.failed = map[string]failure{}
		}
		w.failed[data.Node] = failure{e.At, data.Error + data.Reason}
	}
}

// SawStop reports whether the Witness has seen the guest stop. If not, it knows no causes.
func (w *Witness) SawStop() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.stopped.IsZero()
}

// Cause returns the text of the error with which a node has failed when the guest last stopped, or "".
func (w *Witness) Cause(node string) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	if f := w.failed[node]; w.stopped.Sub(f.at) < lead {
		return f.cause
	}
	return ""
}
