package injector

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/sentry"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
	"fermata/vmm/process"
)

// guestKind is a kind of fault that strikes guests one by one. Only plan and begin are required. All functions but plan
// and the count of a freeze are called with the guest's turn.
type guestKind struct {
	// plan refuses the strike, or fills in its Undo, Claims and State. It changes nothing else.
	plan func(context.Context, *strike) error
	// begin is called when Undo is safe. After an error, the strike is undone.
	begin func(context.Context, *strike) error
	// later is called at most once, Fault.after_ms after the fault has begun. An error ends the fault.
	later func(context.Context, *strike) error
	// count brings Hits up to date.
	count func(context.Context, *strike) error
	// end precedes Undo if an agent undoes the strike, and follows it if a sentry has done that. It is idempotent.
	end func(context.Context, *strike) error
	// revert follows Undo if an agent undoes the strike and the guest carries on. It may be called again.
	revert func(context.Context, *strike) error
}

func kindOf(f *api.Fault) (guestKind, bool) {
	if kind, known := guestKinds[f.GetKind()]; known {
		return kind, true
	}
	kind, known := diskKinds[f.GetKind()]
	return kind, known
}

// strike is one fault at one guest. Its JSON is stored.
//
// Concurrency: belongs to the holder of its entry's turn, who may give each strike a goroutine.
type strike struct {
	entry  *entry
	index  int            // in the entry
	sentry *sentry.Sentry // nil unless this agent has one for the strike
	bits   []bit          // that a flip has chosen

	Fault *api.Fault   `json:"-"`
	Guest *guest.Guest `json:"-"` // nil if the strike is undone and an earlier agent has begun it

	Name   string          `json:"guest"`
	Tag    string          `json:"tag"` // for names of objects; unique among the faults of the QEMU
	Undo   sentry.Undo     `json:"undo,omitzero"`
	Claims []string        `json:"claims,omitempty"` // parts of the guest that no other fault may use meanwhile
	State  json.RawMessage `json:"state,omitempty"`  // belongs to the kind

	Hits    uint64   `json:"hits,omitempty"`
	Details []string `json:"details,omitempty"`
	Failure string   `json:"failure,omitempty"` // what it has left undone for good
	Short   bool     `json:"short,omitempty"`   // by that, it has only done less

	LostWrites uint64  `json:"lost_writes,omitempty"`
	Unflushed  []write `json:"unflushed,omitempty"`

	Speed    float64      `json:"speed,omitempty"` // see sentry.Order
	Seal     string       `json:"seal,omitempty"`  // likewise; empty until the file exists, and after the freeze
	QEMU     process.ID   `json:"qemu"`
	Sentries []process.ID `json:"sentries,omitempty"` // all that may be running
	Late     bool         `json:"late,omitempty"`     // the kind's later has been called
	Undone   bool         `json:"undone,omitempty"`
}

func (s *strike) kind() guestKind {
	kind, _ := kindOf(s.Fault) // a kind of a later version has only its Undo
	return kind
}

func (s *strike) host() *guest.Host { return s.entry.ledger.in.Host }

// rand returns the strike's random numbers, which depend only on the seed and the name of the guest.
func (s *strike) rand() *rand.Rand {
	return rand.New(rand.NewChaCha8(sha256.Sum256(fmt.Appendf(nil, "%d %s", s.Fault.GetSeed(), s.Name))))
}

func (s *strike) plan(ctx context.Context) error {
	switch g := s.Guest; {
	case g.Adopted():
		return fault.New(fault.Invalid, "it is adopted, and only its owner may break it")
	case s.entry.ledger.cluster.Ending(g) != nil:
		return fault.New(fault.Invalid, "it has ended")
	}
	if s.Guest.Marks().Frozen {
		return fault.New(fault.Invalid, "it is frozen: %s", s.Guest.Marks().Reason)
	}
	s.QEMU = s.Guest.Machine.State().Process()
	if err := s.kind().plan(ctx, s); err != nil {
		return err
	}
	return s.entry.ledger.refuseClaimed(s)
}

// inTurn carries out a step with the guest's turn.
func (s *strike) inTurn(ctx context.Context, step func(context.Context) error) error {
	if err := s.Guest.TakeTurn(ctx); err != nil {
		return err
	}
	defer s.Guest.EndTurn()
	if s.Guest.Marks().Frozen && s.Speed == 0 { // by another fault
		defer sentry.Hurry(s.Guest.Dir).End()
	}
	return step(ctx)
}

// begin begins the strike. One without a duration is undone in the same turn.
func (s *strike) begin(ctx context.Context) error {
	return s.inTurn(ctx, func(ctx context.Context) error {
		if err := s.save(); err != nil {
			return err
		}
		if err := s.kind().begin(ctx, s); err != nil || s.Fault.GetForMs() > 0 {
			return err
		}
		return s.undo(ctx)
	})
}

func (s *strike) later(ctx context.Context) error {
	if s.Late {
		return nil
	}
	return s.inTurn(ctx, func(ctx context.Context) error {
		s.Late = true
		if err := s.save(); err != nil {
			return err
		}
		if err := s.kind().later(ctx, s); err != nil {
			return err
		}
		return s.entry.storeStrike(s)
	})
}

func (s *strike) count(ctx context.Context) error {
	count := s.kind().count
	step := func(ctx context.Context) error {
		if err := count(ctx, s); err != nil {
			return err
		}
		return s.entry.storeStrike(s)
	}
	switch {
	case s.Seal != "": // it needs no QEMU, and must not wait for the checkpoint that it reports
		return step(ctx)
	case count == nil || s.Guest.Marks().Frozen: // it would have to run for that
		return nil
	}
	return s.inTurn(ctx, step)
}

// save makes Undo safe: from its return on, the strike is undone even if the agent dies. It also marks the guest.
//
// Preconditions: the caller has the guest's turn.
func (s *strike) save() error {
	if s.Fault.GetForMs() > 0 || s.Undo.Resume {
		s.mark(guest.Mark{
			Reason: s.entry.title(), Holds: s.Undo.Resume, Frozen: s.Speed == sentry.Standstill, Battery: s.Undo.Battery,
		})
	}
	if s.Undo.Empty() && s.Speed == 0 {
		return s.entry.storeStrike(s)
	}
	order := sentry.Order{
		QEMU: s.QEMU, Socket: s.Guest.Machine.State().WatchdogPath, Deadline: s.entry.deadline(), Undo: s.Undo,
		Speed: s.Speed, Dir: s.Guest.Dir, Seal: s.sealPath(),
	}
	if s.entry.phase == beginning {
		order.Least = millis(s.Fault.GetForMs())
	}
	if s.sentry != nil {
		if err := s.entry.storeStrike(s); err != nil || s.sentry.Tell(order) == nil {
			return err
		}
		s.sentry.Leave() // somebody has killed it
	}
	var err error
	if s.sentry, err = sentry.Start(fmt.Sprintf("%s/%s/%s", s.Guest.Cluster, s.Name, s.Fault.GetKind())); err != nil {
		return err
	}
	// Before it has an order, so that the next agent finds every sentry that could act.
	s.Sentries = append(s.Sentries, s.sentry.ID)
	if err := s.entry.storeStrike(s); err != nil {
		return err
	}
	return s.sentry.Tell(order)
}

// mark replaces the strike's mark on its guest, and reports that.
func (s *strike) mark(m guest.Mark) {
	before := s.Guest.Marks()
	if s.Guest.SetMark(s.Tag, m); s.Guest.Marks() != before {
		s.host().Tell()
	}
}

// repair takes the fault out of QEMU, but does not resume the guest. It is idempotent.
//
// Preconditions: the caller has the guest's turn.
func (s *strike) repair(ctx context.Context) error {
	if s.Speed > 0 {
		if err := s.dismiss(ctx); err != nil {
			return err
		}
	}
	kind := s.kind()
	if kind.count != nil {
		if err := kind.count(ctx, s); err != nil {
			s.entry.log.Debug("cannot count the hits of a fault", "guest", s.Name, "error", err)
		}
	}
	if kind.end != nil {
		if err := kind.end(ctx, s); err != nil {
			return err
		}
	}
	if _, err := s.Undo.Send(ctx, s.Guest.Machine.Command); err != nil {
		return err
	}
	return s.Undo.RemoveFiles()
}

// undo ends the strike. After an error it may be repeated, and the sentry still guards it.
//
// Preconditions: the caller has the guest's turn.
func (s *strike) undo(ctx context.Context) error {
	err := s.repair(ctx)
	if err == nil {
		err = s.catchUp(ctx)
	}
	if err == nil && s.Undo.Resume {
		// A sentry may have resumed the guest already. A guest that has failed meanwhile cannot be resumed.
		if err = s.host().Continue(ctx, s.Guest); errors.Is(err, vmm.ErrRan) || sentry.IsRefusal(err) {
			err = nil
		}
	}
	if revert := s.kind().revert; err == nil && revert != nil {
		err = revert(ctx, s)
	}
	if err != nil && !errors.Is(err, vmm.ErrGone) {
		return err
	}
	s.Undo.Resume = false
	s.mark(guest.Mark{})
	if err := s.dismiss(ctx); err != nil {
		return err
	}
	s.forget()
	return nil
}

// forget keeps only what an ended fault reports.
func (s *strike) forget() {
	s.entry.ledger.release(s)
	s.Undone, s.Undo, s.Claims, s.State, s.Speed, s.Sentries, s.bits = true, sentry.Undo{}, nil, nil, 0, nil, nil
}

// dismiss ends all sentries of the strike.
func (s *strike) dismiss(ctx context.Context) error {
	if err := s.dismissEarlier(ctx); err != nil {
		return err
	}
	if s.sentry != nil {
		if err := s.sentry.Dismiss(ctx); err != nil {
			return err
		}
	}
	if s.sentry, s.Sentries = nil, nil; s.Speed > 0 {
		return sentry.Wake(s.QEMU)
	}
	return nil
}

// dismissEarlier ends all sentries but the newest one of this agent.
func (s *strike) dismissEarlier(ctx context.Context) error {
	var errs []error
	s.Sentries = slices.DeleteFunc(s.Sentries, func(id process.ID) bool {
		if s.sentry != nil && s.sentry.ID == id {
			return false
		}
		err := sentry.DismissEarlier(ctx, id)
		errs = append(errs, err)
		return err == nil
	})
	return errors.Join(errs...)
}

// fallShort notes that the strike has done less than it should, but nothing else.
func (s *strike) fallShort(why string) { s.Failure, s.Short = why, true }
