package main

import (
	"bytes"
	"testing"

	"fermata/experiments/result"
)

func wantGoals(t *testing.T, nodes string) {
	var out bytes.Buffer
	if err := run(t.Context(), []string{"-nodes", nodes, "-o", "json"}, &out, t.Output()); err != nil {
		t.Fatal(err)
	}
	doc, err := result.Decode[row](&out)
	if err != nil {
		t.Fatal(err)
	}
	for _, g := range doc.Goals {
		if !g.Met {
			t.Errorf("%s: %v, want %s", g.Name, g.Got, g.Want)
		}
	}
	small, large := doc.Rows[0], doc.Rows[1]
	if small.Packs < 256 || large.Later != small.Later || large.Moved != small.Moved {
		t.Errorf("the work of a node depends on the others: %+v", doc.Rows)
	}
}

func TestRun_ANodeWorksOnlyForItsOwnGuests(t *testing.T) { wantGoals(t, "10,100") }

// TestLong_ManyNodes also shows that their manifest can be stored. It takes about 2 minutes.
func TestLong_ManyNodes(t *testing.T) { wantGoals(t, "1000,10000") }
