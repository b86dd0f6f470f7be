package disk

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"fermata/vmm/qemu/writelog"
	"fermata/vmm/qmp"
)

// Only the guest's flushes keep writes from a power cut. But QEMU flushes a disk, too, when it stops the guest or
// switches a relay, and the log does not say who has sent a flush. It even lacks a flush that follows no write. QEMU
// counts those of the guest, though. So the counts are noted before and after each such step, as lines of this file.
const marksFile = "-marks"

// cause says why QEMU may have flushed a disk since the previous mark. The values are stored.
type cause string

const (
	unprompted cause = ""
	stopped    cause = "stop"   // its flush was the last request
	rewired    cause = "switch" // the guest may have run afterwards
	dropped    cause = "drop"   // an earlier log is lost
)

// mark is the state of a watched disk at one moment. Its counts precede Logged, so the log has all that they include.
type mark struct {
	Cause   cause  `json:"cause,omitempty"`
	Flushes uint64 `json:"flushes"` // that the guest has completed
	Failed  uint64 `json:"failed"`  // flushes of the guest
	Writes  uint64 `json:"writes"`
	Logged  uint64 `json:"logged"` // entries of the log, up to its newest flush

	Forces   bool `json:"forces,omitempty"`   // it is a SCSI disk that offers writes which flush themselves
	Uncached bool `json:"uncached,omitempty"` // the guest has turned the write cache off, so each write flushes
	Failing  bool `json:"failing,omitempty"`  // Fail is active
}

// lastFlush returns the number of entries before the guest's last flush. flushes are all those in the log. In doubt it
// errs towards a later flush, because a disk may store what nobody has flushed. It is not sure if the marks show a
// flush of QEMU's that may be this one, or a lost log.
func lastFlush(marks []mark, flushes []uint64) (entries uint64, sure bool) {
	sure = true
	var unexplained uint64 // flushes before the previous mark
	for i, m := range marks {
		upTo, _ := slices.BinarySearch(flushes, m.Logged)
		var newest uint64
		if upTo > 0 {
			newest = flushes[upTo-1]
		}
		if i == 0 {
			entries, sure = newest, m.Cause != dropped && upTo == 0 || m.Uncached // an older agent has made no marks
			continue
		}
		before := marks[i-1]
		known, _ := slices.BinarySearch(flushes, before.Logged)
		all, own := uint64(max(upTo-known, 0)), m.Flushes-before.Flushes
		// The flush of a stop could pass for that of a write, or for one that was logged before and is counted only now.
		doubtful := m.Cause == stopped && (m.Forces && all > own || unexplained > 0 && all > 0)
		if m.Forces && all > 0 {
			own += m.Writes - before.Writes
		}
		others := all - min(all, own+m.Failed-before.Failed)
		if unexplained = others; m.Cause != unprompted {
			unexplained = 0
		}
		switch {
		case m.Uncached || before.Uncached:
			entries, sure = newest, true
		case all > 0 && m.Cause != rewired && m.Failing != before.Failing: // a sentry has switched a relay
			entries, sure = newest, false
		case all > 0 && m.Cause == rewired && m.Forces: // the flush may belong to a write that is not counted yet
			entries, sure = newest, false
		case own == 0 && (others == 0 || m.Cause != unprompted):
		case others > 0 && m.Failing && own > 1: // Fail may have doubled an earlier flush, and the newest be the guest's
			entries, sure = newest, false
		case others > 0 && m.Cause == stopped:
			entries, sure = flushes[upTo-2], true
		default:
			entries, sure = newest, others == 0 && !doubtful
		}
	}
	return entries, sure
}

// watched reports whether the guest's writes go to the log.
func (r *rack) watched() bool { return r.graph.file(r.id+middle) == r.id+watch }

// countTries limits how often count looks at a guest that flushes all the time.
const countTries = 4

// count returns the present mark, without a cause.
//
// Preconditions: the disk has a log.
func (r *rack) count(ctx context.Context) (m mark, err error) {
	if err := property(ctx, r, "dpofua", &m.Forces); err != nil {
		return m, err
	}
	m.Uncached, m.Failing = !r.block.Inserted.Cache.Writeback, r.failing()
	log, err := os.Open(r.path(logFile))
	if err != nil {
		return m, err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	for range countTries { // until no flush has come between the counts and the log
		earlier, err := writelog.Counted(log)
		if err != nil {
			return m, err
		}
		s, err := r.statistics(ctx)
		if err != nil {
			return m, err
		}
		m.Flushes, m.Failed, m.Writes = s.Flushes, s.FailedFlushes, s.Writes
		if m.Logged, err = writelog.Counted(log); err != nil || m.Logged == earlier {
			return m, err
		}
	}
	return m, nil
}

// mark notes the present mark.
func (r *rack) mark(ctx context.Context, why cause) error {
	m, err := r.count(ctx)
	if err != nil {
		return err
	}
	m.Cause = why
	return r.note(m)
}

func (r *rack) note(m mark) error {
	f, err := os.OpenFile(r.path(marksFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(json.NewEncoder(f).Encode(m), f.Close())
}

// marks returns the marks of the watch, oldest first. One that an older agent has begun has none at first.
func (r *rack) marks() (marks []mark, _ error) {
	encoded, err := os.ReadFile(r.path(marksFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for lines := json.NewDecoder(bytes.NewReader(encoded)); err == nil && lines.More(); {
		marks = append(marks, mark{})
		err = lines.Decode(&marks[len(marks)-1])
	}
	if err != nil {
		return nil, fmt.Errorf("read the marks of its log: %w", err)
	}
	return marks, nil
}

// rewire is do for commands that make QEMU flush a watch, if there is one. A mark that fails does not hold them up,
// because lastFlush notices its absence.
func (r *rack) rewire(ctx context.Context, calls ...*qmp.Call) error {
	marked := r.watched() && r.mark(ctx, unprompted) == nil
	err := r.do(ctx, calls...)
	if marked && r.read(ctx) == nil {
		_ = r.mark(ctx, rewired)
	}
	return err
}

// markBudget bounds what the marks on one side of a stop add to it.
const markBudget = 5 * time.Second

// AroundStop calls stop, which stops the guest, so that this does not count as a flush for a power cut. It returns the
// error of stop. Marks may fail as in rewire.
func (d *Disks) AroundStop(ctx context.Context, stop func() error) error {
	before := map[string]resumption{} // by the name of the disk
	d.eachWatch(ctx, func(r *rack, m mark, now resumption) {
		if r.note(m) == nil {
			before[r.disk.Name] = now
		}
	})
	if err := stop(); err != nil || len(before) == 0 {
		return err
	}
	d.eachWatch(ctx, func(r *rack, m mark, now resumption) {
		switch then, marked := before[r.disk.Name]; {
		case marked && then == now:
			m.Cause = stopped
		case marked:
			m.Cause = rewired
		}
		_ = r.note(m)
	})
	return nil
}

// resumption changes whenever somebody, such as the watchdog, may have resumed the guest.
type resumption struct {
	client  *qmp.Client
	resumes uint64
}

// eachWatch calls use with the present mark of each watched disk that yields one. Other disks cost no time.
func (d *Disks) eachWatch(ctx context.Context, use func(*rack, mark, resumption)) {
	ctx, cancel := context.WithTimeout(ctx, markBudget)
	defer cancel()
	for _, disk := range d.Disks {
		if !d.faults.is(d.faults.racked, disk.Name) {
			continue
		}
		_ = d.withRack(ctx, disk.Name, func(r *rack) error {
			client, err := d.Monitor.Client(ctx)
			if err != nil || !r.watched() {
				return err
			}
			m, err := r.count(ctx)
			if err == nil {
				use(r, m, resumption{client, client.Resumes()})
			}
			return err
		})
	}
}
