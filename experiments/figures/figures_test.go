package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"fermata/experiments/result"
)

const top = "../.."

func TestPages_AgreeWithTheResults(t *testing.T) {
	kept, err := readResults(top)
	if err != nil {
		t.Fatal(err)
	}
	var all string
	for _, page := range pages {
		text, err := os.ReadFile(filepath.Join(top, page.path))
		if err != nil {
			t.Fatal(err)
		}
		want, err := page.fill(string(text), kept)
		if err != nil {
			t.Errorf("%s: %v", page.path, err)
		} else if want != string(text) {
			t.Errorf("%s differs from %s\n\tinstead: go run ./experiments/figures", page.path, resultsDir)
		}
		all += want
	}
	blocks := []string{"headlines"}
	for name := range allTables() {
		blocks = append(blocks, name)
	}
	for _, name := range blocks {
		if n := strings.Count(all, "\n<!--"+name+"-->\n"); n != 1 {
			t.Errorf("the pages have the block %s %d times, want once", name, n)
		}
	}
	for name := range kept {
		if !strings.Contains(all, "/"+name+".json)") && !strings.Contains(all, "("+name+".json)") {
			t.Errorf("no table shows %s.json\n\tinstead: replace the earlier result, or add a table to tables.go", name)
		}
	}
}

// timing matches the name of a field with a time or a rate.
var timing = regexp.MustCompile(`"\w+_(s|ms|us)":`)

func TestResults_HaveNoTimeFromABusyMachine(t *testing.T) {
	kept, err := readResults(top)
	if err != nil {
		t.Fatal(err)
	}
	for name, d := range kept {
		rows, err := json.Marshal(d.Rows)
		if err != nil {
			t.Fatal(err)
		}
		if field := timing.Find(rows); field != nil && d.Machine.LoadAverage >= quietLoad {
			t.Errorf("%s.json has %s from a load of %g\n\tinstead: remove its times, or measure it again with figures",
				name, field, d.Machine.LoadAverage)
		}
	}
}

// measured returns results with one document.
func measured(t *testing.T, name string, m result.Machine, rows string) results {
	t.Helper()
	d := result.Document[row]{Machine: m}
	if err := json.Unmarshal([]byte(rows), &d.Rows); err != nil {
		t.Fatal(err)
	}
	return results{name: d}
}

func TestFill_RewritesOnlyBlocks(t *testing.T) {
	m := result.Machine{
		CPUs: 4, Processor: "Chip 9", KVM: true, MemoryBytes: 8 << 30, Kernel: "6.1", QEMU: "8.2", LoadAverage: 1,
	}
	kept := measured(t, "recovery", m, `[
		{"lease_s": 10, "noticed_s": {"n": 3, "values": [9, 7.5, 8.5]}, "answered_s": 1234.4},
		{"lease_s": 2, "noticed_s": 0.256},
		{"month": {"learnt": true}}]`)
	got, err := pages[1].fill("a\n<!--machines-->\nstale\n<!--end-->\nb\n<!--recovery-->\n<!--end-->\nc\n", kept)
	want := `a
<!--machines-->
- Machine 1: 4 CPUs (Chip 9), 8 GiB, Linux 6.1, QEMU 8.2.
<!--end-->
b
<!--recovery-->
` + "`go run ./experiments/recovery -n 5`" + `
([data](../experiments/results/recovery.json), machine 1, load 1, **not quiet**)

| lease, s | noticed, s | last guest answers, s | n |
|---|---|---|---|
| 10 | 8.5 (8–8.8) | 1,234 (1,234–1,234) | 3 |
| 2 | 0.26 (0.26–0.26) |  | 1 |

<!--end-->
c
`
	if err != nil || got != want {
		t.Errorf("got %v and\n%s\nwant\n%s", err, got, want)
	}
}

func TestFill_RefusesWhatItCannotFill(t *testing.T) {
	kept := measured(t, "recovery", result.Machine{}, `[{"lease_s": 10, "renamed_s": 1, "answered_s": 1}]`)
	kept["kernel"] = kept["recovery"]
	for name, want := range map[string]string{
		"recovery":  `nothing for the column "noticed, s"`,
		"headlines": "floor.json has no figure",
		"kernel":    "nothing for the line",
		"typo":      "no such table",
	} {
		_, err := pages[1].fill("<!--"+name+"-->\n<!--end-->\n", kept)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("block %s: %v, want %q", name, err, want)
		}
	}
}

func TestNumber_RoundsNegativeOnesAlike(t *testing.T) {
	for v, want := range map[float64]string{-403.62: "-404", -400: "-400", -1234.4: "-1,234", -2.86: "-2.9"} {
		if got := number(v); got != want {
			t.Errorf("%v is written as %s, want %s", v, got, want)
		}
	}
}
