package results_test

import (
	"os"
	"path/filepath"
	"testing"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/results"
	"fermata/protocol/fault"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// begun returns the closed directory of a campaign with so many trials.
func begun(t *testing.T, trials int) string {
	t.Helper()
	d, err := results.Create(filepath.Join(t.TempDir(), "out"))
	must(t, err)
	d.State.Cluster = "own"
	must(t, d.Save())
	for range trials {
		must(t, d.Append(outcome.Trial{Number: d.Reserve(), Plan: 1, Verdict: outcome.Pass}))
	}
	must(t, d.Close())
	return d.Path
}

func TestOpen_ContinuesAfterAnUnfinishedLine(t *testing.T) {
	path := begun(t, 2)
	file := filepath.Join(path, "trials.jsonl")
	whole, err := os.ReadFile(file)
	must(t, err)
	for size := len(whole) / 2; size < len(whole); size += 17 {
		must(t, os.WriteFile(file, whole[:size], 0o600))
		d, err := results.Open(path)
		must(t, err)
		must(t, d.Append(outcome.Trial{Number: d.Reserve(), Plan: 7, Verdict: outcome.Inconclusive}))
		must(t, d.Close())
		d, err = results.Open(path)
		must(t, err)
		if trial, err := d.Find(2); err != nil || trial.Plan != 7 {
			t.Errorf("after %d bytes: %+v, %v", size, trial, err)
		}
		must(t, d.Close())
	}
}

func TestOpen_NamesADamagedLine(t *testing.T) {
	path := begun(t, 0)
	must(t, os.WriteFile(filepath.Join(path, "trials.jsonl"), []byte("\x00\x00\n"), 0o600))
	if _, err := results.Open(path); fault.ClassOf(err) != fault.Corrupt {
		t.Errorf("error %v", err)
	}
}

func TestOpen_IsExclusive(t *testing.T) {
	d, err := results.Open(begun(t, 1))
	must(t, err)
	if _, err := results.Create(d.Path); fault.ClassOf(err) != fault.Busy {
		t.Errorf("error %v", err)
	}
	must(t, d.Close())
}

func TestCreate_LeavesTheFilesOfOthersAlone(t *testing.T) {
	for _, name := range []string{"report.html", "trials.jsonl", "state.json"} {
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, name), []byte("{}"), 0o600))
		_, err := results.Create(dir)
		if entries, _ := os.ReadDir(dir); err == nil || len(entries) != 1 {
			t.Errorf("%s: error %v, files %v", name, err, entries)
		}
	}
}

func TestRemove_KeepsWhatTheUserHasAdded(t *testing.T) {
	d, err := results.Open(begun(t, 1))
	must(t, err)
	must(t, os.WriteFile(filepath.Join(d.Path, "notes"), nil, 0o600))
	must(t, d.Remove())
	must(t, d.Close())
	if entries, _ := os.ReadDir(d.Path); len(entries) != 1 || entries[0].Name() != "notes" {
		t.Errorf("files %v", entries)
	}
}
