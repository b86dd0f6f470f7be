package injector

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/internal/atomicfile"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/sentry"
	"fermata/protocol/api"
)

const recordVersion = 1

// record is the file of an entry. It is replaced by rename(2), and never synced: a fault does not outlive the kernel.
type record struct {
	Version int               `json:"version"`
	Epoch   uint64            `json:"epoch"` // in which the incarnation began
	Number  int               `json:"number"`
	Request []byte            `json:"request"` // the ID, fault and whole of an api.BeginFaultRequest
	Arrived time.Duration     `json:"arrived_ns"`
	Phase   phase             `json:"phase"`
	Failed  *string           `json:"failed,omitempty"`
	Hits    uint64            `json:"hits,omitempty"` // on the wire
	Details []string          `json:"details,omitempty"`
	Strikes []json.RawMessage `json:"strikes,omitempty"`

	GuestHits map[string]uint64 `json:"guest_hits,omitempty"` // on the wire
	Failures  []string          `json:"failures,omitempty"`   // on the wire
}

func (e *entry) path() string { return filepath.Join(e.ledger.dir, strconv.Itoa(e.number)+".json") }

// store writes the whole entry to its file.
//
// Preconditions: the caller has the entry's turn, and no strike is in use.
func (e *entry) store() (err error) {
	r := record{
		Version: recordVersion, Epoch: e.ledger.epoch, Number: e.number, Arrived: e.arrived, Phase: e.phase,
		Failed: e.failed.Load(), Hits: e.counted.GetHits(), Details: e.counted.GetDetails(),
		Strikes: make([]json.RawMessage, len(e.strikes)), GuestHits: e.counted.GetGuestHits(),
		Failures: e.counted.GetFailures(),
	}
	if r.Request, err = proto.Marshal(&api.BeginFaultRequest{Id: e.id, Fault: e.fault, Whole: e.whole}); err != nil {
		return fmt.Errorf("encode the fault: %w", err)
	}
	for i, s := range e.strikes {
		if r.Strikes[i], err = json.Marshal(s); err != nil {
			return fmt.Errorf("encode the fault: %w", err)
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.stored = r
	return e.write()
}

// storeStrike replaces one strike in the entry's file. The others may be in use.
func (e *entry) storeStrike(s *strike) error {
	encoded, err := json.Marshal(s)
	if err != nil {
		return fmt.Errorf("encode the fault: %w", err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.stored.Strikes[s.index] = encoded
	return e.write()
}

// write writes what is in stored.
//
// Preconditions: the caller holds mu.
func (e *entry) write() error {
	encoded, err := json.Marshal(e.stored)
	if err == nil {
		err = os.MkdirAll(e.ledger.dir, 0o700)
	}
	if err == nil {
		err = atomicfile.Replace(e.path(), encoded)
	}
	if err != nil {
		return fmt.Errorf("record the fault: %w", err)
	}
	return nil
}

// read returns the entry in a file. Its strikes have no guests yet.
func (l *ledger) read(path string) (*entry, error) {
	encoded, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var r record
	if err := json.Unmarshal(encoded, &r); err != nil {
		return nil, err
	}
	if r.Version != recordVersion {
		return nil, fmt.Errorf("it has version %d, but this program knows only %d", r.Version, recordVersion)
	}
	req := &api.BeginFaultRequest{}
	if err := proto.Unmarshal(r.Request, req); err != nil {
		return nil, err
	}
	e := l.newEntry(req, r.Arrived)
	e.number, e.phase, e.stored = r.Number, r.Phase, r
	e.counted = &api.FaultState{Hits: r.Hits, Details: r.Details, GuestHits: r.GuestHits, Failures: r.Failures}
	e.failed.Store(r.Failed)
	for i, encoded := range r.Strikes {
		s := &strike{entry: e, index: i, Fault: e.fault}
		if err := json.Unmarshal(encoded, s); err != nil {
			return nil, err
		}
		e.strikes = append(e.strikes, s)
	}
	return e, nil
}

// Load reads the faults of an earlier agent. It lets guests that are slowed down run at full speed, so that their
// monitors answer. The caller recovers the guests, calls Recover, and ends the result.
//
// A fault that cannot be read is left to its sentries.
func (in *Injector) Load() *sentry.Haste {
	dirs, err := os.ReadDir(in.dir())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		in.Host.Log.Error("cannot list the records of faults", "error", err)
	}
	var slowed []*strike
	for _, dir := range dirs {
		if c := in.Host.Cluster(dir.Name()); c != nil {
			slowed = append(slowed, in.ledgerOf(c).load()...)
		}
	}
	var guestDirs []string
	for _, s := range slowed {
		guestDirs = append(guestDirs, in.Host.Dir(s.entry.ledger.cluster.Name, s.Name))
		if s.Seal != "" && s.entry.left() > 0 {
			s.fallShort(thawed)
		}
		if err := sentry.Wake(s.QEMU); err != nil { // its sentry may have been killed, too
			s.entry.log.Error("cannot continue a guest that was slowed down", "guest", s.Name, "error", err)
		}
	}
	return sentry.Hurry(guestDirs...)
}

// load reads the entries of the present incarnation, and returns the strikes that slow a guest down.
func (l *ledger) load() (slowed []*strike) {
	files, err := os.ReadDir(l.dir)
	errs := []error{err}
	var entries []*entry
	for _, file := range files {
		path := filepath.Join(l.dir, file.Name())
		if filepath.Ext(path) != ".json" { // the agent has died while it wrote the file
			errs = append(errs, os.Remove(path))
			continue
		}
		switch e, err := l.read(path); {
		case err != nil:
			errs = append(errs, fmt.Errorf("%s: %w", path, err))
		case e.stored.Epoch != l.epoch || !l.cluster.Record().Released:
			errs = append(errs, os.Remove(path))
		default:
			entries = append(entries, e)
		}
	}
	if err := errors.Join(errs...); err != nil {
		l.in.Host.Log.Error("cannot read the records of faults", "cluster", l.cluster.Name, "error", err)
	}
	slices.SortFunc(entries, func(a, b *entry) int { return cmp.Compare(a.number, b.number) })
	for _, e := range entries {
		l.add(e)
		for _, s := range e.strikes {
			if s.Speed > 0 {
				slowed = append(slowed, s)
			}
		}
	}
	return slowed
}

// Recover takes over the faults that Load has found. It marks the guests, which must not have been resumed yet.
func (in *Injector) Recover(ctx context.Context) {
	for _, c := range in.Host.Clusters() {
		in.mu.Lock()
		l := in.ledgers[c.Name]
		in.mu.Unlock()
		if l == nil {
			continue
		}
		for _, e := range l.all() {
			if e.phase == ended {
				e.publish()
			} else if err := e.inTurn(ctx, e.takeOver); err != nil {
				e.log.Error("cannot guard a fault of an earlier agent", "error", err)
			}
		}
	}
}

// takeOver makes a fault of an earlier agent one of this agent. After an error, the earlier sentries still guard it.
func (e *entry) takeOver(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stepBudget)
	defer cancel()
	if e.phase == beginning {
		e.phase = active
		e.failed.Store(new("the agent ended while it began the fault"))
	}
	guests := e.ledger.cluster.Guests()
	err := e.eachStrike(func(s *strike) error {
		i := slices.IndexFunc(guests, func(g *guest.Guest) bool { return g.Spec.Name == s.Name })
		if i < 0 { // it has ended, or only its sentry may still reach it
			s.forget()
			return nil
		}
		if s.Guest = guests[i]; s.Late && s.Hits == 0 && s.Failure == "" {
			s.Failure = "the agent ended while it struck"
		}
		return s.inTurn(ctx, func(ctx context.Context) error {
			if err := s.save(); err != nil {
				return err
			}
			return s.dismissEarlier(ctx)
		})
	})
	e.publish()
	e.watch()
	return err
}
