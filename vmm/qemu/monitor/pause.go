package monitor

import (
	"context"

	"fermata/vmm/qmp"
)

// Pause follows a paused guest through QEMU's events, without sending a command. QEMU reads its
// monitor one byte at a time (monitor_can_read in monitor/monitor.c), with seven system calls for
// each, so even a query-status would add about 0.5 ms to the pause.
//
// Concurrency: all methods may be called from any goroutine.
type Pause struct {
	client *qmp.Client
	before uint64 // client.Resumes at the beginning of the pause

	// witness is the cue that has paused the guest, or nil. Replies to cues do not wait for the events of client.
	witness *qmp.Cue
}

// WatchPause begins to follow a guest that the caller has just paused.
func (m *Monitor) WatchPause(ctx context.Context) (*Pause, error) {
	client, err := m.Client(ctx)
	if err != nil {
		return nil, err
	}
	return &Pause{client: client, before: client.Resumes()}, nil
}

// Resumes returns how often the guest was resumed between WatchPause and QEMU's latest reply. If the
// connection has broken, the count may be too low.
func (p *Pause) Resumes() uint64 { return p.client.Resumes() - p.before }

// Lasts reports whether the guest is known to have stayed paused until QEMU's latest reply.
func (p *Pause) Lasts() bool {
	select {
	case <-p.client.Done():
		return false
	default:
		return p.Resumes() == 0 && (p.witness == nil || saw(p.witness, "STOP"))
	}
}
