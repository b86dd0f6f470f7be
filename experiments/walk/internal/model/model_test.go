package model

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"fermata/experiments/walk/internal/guest"
)

func at(second int64) Span { return Span{time.Unix(second, 0), time.Unix(second, 5e8)} }

func probe(second int64, a guest.Answer) []Probe {
	return []Probe{{Span: at(second), Cluster: "w", Guest: "g", Stamp: guest.Stamp(second), Answer: &a}}
}

// taken returns a checkpoint whose epoch is the time of its cut.
func taken(second int64, transient bool) Checkpoint {
	return Checkpoint{
		ID: fmt.Sprint("w@", second), Cluster: "w", Epoch: uint64(second), Cut: at(second), Transient: transient,
	}
}

type change func(*Turn)

func says(a guest.Answer) change     { return func(t *Turn) { t.Probes = probe(19, a) } }
func stamped(s guest.Stamp) change   { return says(guest.Answer{Stamp: s}) }
func lists(all ...Checkpoint) change { return func(t *Turn) { t.Listed = all } }
func rule(r Rule) change             { return func(t *Turn) { t.Rules = []Rule{r} } }
func event(text string) change       { return func(t *Turn) { t.Dropped = []string{text} } }
func damage(text string) change      { return func(t *Turn) { t.Damage = []string{text} } }
func wipes(nodes ...string) change   { return func(t *Turn) { t.Wiped = nodes } }

func restores(source string, by Choice) change {
	return func(t *Turn) {
		second := 11 + 2*int64(len(t.Restores))
		t.Restores = append(t.Restores, Restore{Span: at(second), Cluster: "w", Source: source, Choice: by, Done: true})
	}
}

// TestJudge has a guest that got the stamps 2, 4, 6 and 8, with a checkpoint between each two.
func TestJudge(t *testing.T) {
	s3, s5, t7 := taken(3, false), taken(5, false), taken(7, true)
	s3.Labelled = true
	fails := func(t *Turn) { t.Restores[0].Done, t.Restores[0].To = false, time.Time{} }
	boots := func(t *Turn) { t.Boots = []Boot{{at(11), "w", "g", true}} }
	lossy := func(t *Turn) { t.Lossy = true }
	ticks := func(t *Turn) { t.Ticking = []string{"w"} }
	drains := func(t *Turn) { t.Drained = []string{"w"} }
	// The guest answers while w@11 is taken.
	runsOn := func(final bool) change {
		return func(t *Turn) {
			c := taken(11, false)
			c.Cut.To, c.Final = at(13).To, final
			t.Taken, t.Listed = []Checkpoint{c}, []Checkpoint{s3, s5, c}
			t.Probes = append(probe(12, guest.Answer{Stamp: 8}), t.Probes...)
			t.Restores = []Restore{{Span: at(15), Cluster: "w", Source: c.ID, Done: true}}
		}
	}
	moves := func(final bool) change {
		return func(t *Turn) {
			t.Probes = append(probe(12, guest.Answer{Stamp: 8}), t.Probes...)
			t.Restores = []Restore{{Span: Span{From: at(11).From}, Cluster: "w", Source: Fresh, Final: final}}
		}
	}
	gap := func(s guest.Stamp) change { return says(guest.Answer{Stamp: 8, Gap: [2]guest.Stamp{s, s}}) }
	for _, c := range []struct {
		name string
		want Kind
		turn []change
	}{
		{"nothing happens", "", nil},
		{"wrong page", WrongData, []change{says(guest.Answer{Stamp: 8, Wrong: "page"})}},
		{"boots unasked", Rebooted, []change{stamped(0)}},
		{"boots", "", []change{boots, stamped(0)}},
		{"does not boot", WrongInstant, []change{boots}},
		{"goes back unasked", WrongInstant, []change{stamped(6)}},
		{"rollback", "", []change{restores("w@5", Named), stamped(4)}},
		{"rollback too far", WrongInstant, []change{restores("w@5", Named), stamped(2)}},
		{"rollback too short", WrongInstant, []change{restores("w@5", Named), stamped(6)}},
		{"rollback without effect", WrongInstant, []change{restores("w@5", Named)}},
		{"failed rollback without effect", "", []change{restores("w@5", Named), fails}},
		{"failed rollback with effect", "", []change{restores("w@5", Named), fails, stamped(4)}},
		{"failed rollback to elsewhere", WrongInstant, []change{restores("w@5", Named), fails, stamped(2)}},
		{"checkpoint between rollbacks", "",
			[]change{restores("w@3", Named), restores("w@12", Named), lists(s3, s5, taken(12, false)), stamped(2)}},
		{"checkpoint repeats work", "", []change{runsOn(false)}},
		{"final one repeats work", WrongInstant, []change{runsOn(true)}},
		{"final one repeats none", "", []change{stamped(12), runsOn(true)}},
		{"move repeats work", "", []change{moves(false)}},
		{"final move repeats work", WrongInstant, []change{moves(true)}},
		{"final move repeats none", "", []change{stamped(12), moves(true)}},
		{"frame lost", WrongFrames, []change{gap(8)}},
		{"frame lost in a fault", "", []change{gap(8), lossy}},
		{"frame lost after a fault", WrongFrames, []change{gap(19), lossy}},

		{"newest", "", []change{restores("w@7", Latest), stamped(6)}},
		{"not the newest", LostWork, []change{restores("w@5", Latest), stamped(4), event("w@7: lost")}},
		{"one copy left", LostWork, []change{restores("w@5", Recovery), stamped(4), wipes("n1")}},
		{"no copy left", "", []change{restores("w@5", Recovery), stamped(4), wipes("n1", "n2"), damage("w@7: gone")}},
		{"first recovery falls back", LostWork, []change{restores("w@5", Recovery), stamped(4), ticks}},
		{"second one does", "", []change{restores("w@7", Recovery), restores("w@5", Recovery), stamped(4), ticks}},
		{"drain", "", []change{drains, lists(s3, s5, taken(7, false))}},
		{"drain without effect", LostWork, []change{drains}},
		{"dropped as damaged", Damage, []change{lists(s3, s5), event("w@7: its drain has found it damaged or gone")}},
		{"called damaged", Damage, []change{damage("w@7: no space")}},
		{"stable one called damaged", Damage, []change{damage("w@5: gone"), wipes("n1", "n2")}},

		{"transient one goes", LostCheckpoint, []change{lists(s3, s5)}},
		{"with an event", "", []change{lists(s3, s5), event("w@7: given up")}},
		{"with another's event", LostCheckpoint, []change{lists(s3, s5), event("w@70: given up")}},
		{"for a stable one", "", []change{lists(s3, s5, taken(11, false))}},
		{"for two newer ones", LostCheckpoint, []change{lists(s3, s5, taken(11, true), taken(12, true))}},
		{"for three", "", []change{lists(s3, s5, taken(11, true), taken(12, true), taken(13, true))}},
		{"stable one goes", LostCheckpoint, []change{lists(s5, t7)}},
		{"as asked", "", []change{lists(s5, t7), func(t *Turn) { t.Deleted = []string{"w@3"} }}},
		{"by a rule", "", []change{lists(s5, t7), rule(Rule{KeepLast: 1})}},
		{"against it", LostCheckpoint, []change{lists(s5, t7), rule(Rule{KeepLast: 2})}},
		{"despite its label", LostCheckpoint, []change{lists(s5, t7), rule(Rule{KeepLast: 1, KeepLabelled: true})}},
		{"by another's rule", LostCheckpoint, []change{lists(s5, t7), rule(Rule{Cluster: "b", KeepLast: 1})}},
		{"never listed", LostCheckpoint, []change{func(t *Turn) { t.Taken = []Checkpoint{taken(11, false)} }}},
	} {
		t.Run(c.name, func(t *testing.T) {
			m, past := New([]string{"g"}), Turn{Listed: []Checkpoint{s3, s5, t7}}
			for second := int64(2); second <= 8; second += 2 {
				past.Probes = append(past.Probes, probe(second, guest.Answer{Stamp: guest.Stamp(second - 2)})...)
			}
			err := errors.Join(m.Judge(Turn{Span: at(1), Boots: []Boot{{at(1), "w", "g", true}}}), m.Judge(past))
			if err != nil {
				t.Fatal(err)
			}
			turn := Turn{Span: Span{at(10).From, at(20).To}, Listed: past.Listed}
			for _, change := range append([]change{stamped(8)}, c.turn...) {
				change(&turn)
			}
			found := &Finding{}
			if errors.As(m.Judge(turn), &found); found.Kind != c.want {
				t.Errorf("found %q, want %q", found, c.want)
			}
		})
	}
}
