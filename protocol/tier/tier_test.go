package tier

import (
	"errors"
	"fmt"
	"slices"
	"testing"
)

func committed(t *testing.T, l Ledger, epochs ...uint64) Ledger {
	t.Helper()
	for _, epoch := range epochs {
		var err error
		if l, err = l.Commit(Checkpoint{Epoch: epoch, Base: l.Base}); err != nil {
			t.Fatal(err)
		}
	}
	return l
}

func TestLedger_KeepsWhatADrainReads(t *testing.T) {
	l := committed(t, committed(t, Ledger{}.Direct(2), 3).BeginDrain(), 4, 5, 6, 7)
	for epoch, want := range map[uint64]bool{3: true, 4: false, 5: true, 7: true, 8: true} {
		if got := l.Keep().Has(epoch); got != want {
			t.Errorf("the parts of epoch %d are kept: %t, want %t", epoch, got, want)
		}
	}
	if l = l.Drained(3); l.Base != 3 || l.Keep().Has(3) || !l.Needs(2) {
		t.Errorf("after the drain: %+v; want base 3, and the old base for the checkpoints on it", l)
	}
	if l = committed(t, l, 8, 9, 10); l.Needs(2) || !l.Needs(3) {
		t.Errorf("%+v must need only the new base", l)
	}
}

func TestLedger_RefusesLateCommits(t *testing.T) {
	l := committed(t, Ledger{}.Direct(2), 3)
	aborted, _ := l.Abort(4)
	for name, c := range map[string]struct {
		ledger Ledger
		want   error
	}{
		"aborted":      {aborted, ErrClosed},
		"overtaken":    {l.Direct(5), ErrClosed},
		"restarted":    {l.Restarted(5, 3), ErrClosed},
		"drained":      {l.BeginDrain().Drained(3), ErrRebased},
		"base deleted": {l.Deleting(2), ErrRebased},
	} {
		if _, err := c.ledger.Commit(Checkpoint{Epoch: 4, Base: 2}); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
	if _, was := l.Abort(3); !was {
		t.Error("an abort after the commit does not report it")
	}
}

func TestLedger_DrainThatARestartHasLeftBehindKeepsTheOrigin(t *testing.T) {
	l := committed(t, Ledger{}.Direct(2), 3, 4, 5).BeginDrain().Restarted(6, 4).Drained(5)
	if newest, _ := l.Newest(); newest.Epoch != 4 || l.Base != 0 {
		t.Errorf("%+v: want checkpoint 4, and no base", l)
	}
}

func TestShelf_KeepsThePackOfAPageThatComesBack(t *testing.T) {
	var s Shelf[string]
	c := Chain{"sim", "n1"}
	s.Open(c)
	for _, pack := range []string{"first", "second", "third"} {
		s.AddPack(c, pack)
	}
	if gone := s.Sweep("sim"); len(gone) > 0 {
		t.Errorf("%v are swept during a round", gone)
	}
	s.AddPart(Part{c, 1}, []string{"first"})
	s.AddPart(Part{c, 2}, []string{"second"})
	s.AddPart(Part{c, 3}, []string{"first", "third"})
	s.Close(c)
	s.Trim("sim", Keep{From: 3}.Has)
	if gone := s.Sweep("sim"); !slices.Equal(gone, []string{"second"}) {
		t.Errorf("%v are swept, want only the second pack", gone)
	}
}

func TestPartners_AreInOtherGroups(t *testing.T) {
	for count := 1; count <= 7; count++ {
		for groups := 1; groups <= count; groups++ {
			var members []Node
			groupOf := map[string]string{}
			for i := range count {
				members = append(members, Node{fmt.Sprint("n", i), fmt.Sprint("rack", i%groups)})
				groupOf[members[i].Name] = members[i].Group
			}
			partners, lonely := Partners(members, nil, nil)
			if (groups == 1) != (len(lonely) > 0) || len(partners)+len(lonely) != count {
				t.Errorf("%d nodes in %d groups: partners %v, none for %v", count, groups, partners, lonely)
			}
			for member, partner := range partners {
				if groupOf[member] == groupOf[partner] || count%2 == 0 && partners[partner] != member {
					t.Errorf("%d nodes in %d groups: %v are no pairs across groups", count, groups, partners)
				}
			}
		}
	}
}

func TestPartners_ReplaceOnlyALostOne(t *testing.T) {
	members, spare := []Node{{"a", "x"}, {"b", "x"}}, []Node{{"c", "y"}, {"d", "y"}}
	partners, _ := Partners(members, spare, map[string]string{"a": "d", "b": "lost"})
	if partners["a"] != "d" || partners["b"] != "c" {
		t.Errorf("%v: want a on d as before, and b on c", partners)
	}
}

func TestLedger_KeepsAnOvertakenDrainThatARestartHasUsed(t *testing.T) {
	l := committed(t, committed(t, Ledger{}.Direct(2), 3).BeginDrain(), 4, 5, 6)
	if all := l.Restarted(7, 3).EndDrain(3).All(); len(all) != 1 || all[0].Epoch != 3 {
		t.Errorf("%+v, want only the checkpoint of epoch 3", all)
	}
}
